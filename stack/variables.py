"""Expands variables in the values of a compose file: `$NAME`, `${NAME:-default}` and so on. Pure.

Source: docker/cli `cli/compose/template`. Nested expressions and `${NAME:+value}` come from the
Compose specification; Docker's client does not support them in stacks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from typing_extensions import override

from proto.errors import InvalidError

_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")
_PLAIN = re.compile(r"[^$}]+")
_OPERATOR = re.compile(r":?[-?+]")
# Far more than people write, and far less than Python's stack holds.
_DEPTH_MAX = 50

ADDED_CHARACTERS_MAX = 5_000_000
"""How much text variables and their files may add to the files of a stack, with all their uses."""


class Computed(str):
    """A text that came from an expression, so it may also be read as a number or a boolean."""

    __slots__ = ()


class ExpressionError(InvalidError):
    """An expression is malformed, or a required variable is not set.

    Attributes:
        path: the path of the text within the value that was expanded.
    """

    path: tuple[str | int, ...] = ()


class Variables(Mapping[str, str]):
    """The variables that compose files may use; those of the environment override those of files.

    A few lines can use a long value a thousand times, so the length of each use is counted.

    Attributes:
        used: the names of those that were taken from files.
    """

    def __init__(self, environment: Mapping[str, str], *files: Mapping[str, str]) -> None:
        """Create the variables; those of earlier files override those of later ones."""
        self._environment = environment
        self._files = files
        self._added = [0]
        self.used: set[str] = set()

    def with_file(self, file: Mapping[str, str]) -> Variables:
        """Return these variables with those of another file; their uses are counted together."""
        found = Variables(self._environment, *self._files, file)
        found._added, found.used = self._added, self.used
        return found

    @override
    def __getitem__(self, name: str) -> str:
        value = self._environment.get(name)
        if value is None:
            value = next(file[name] for file in (*self._files, {name: None}) if name in file)
            if value is None:
                raise KeyError(name)
            self.used.add(name)
        self.add(len(value))
        return value

    @override
    def __iter__(self) -> Iterator[str]:
        return iter({name for file in (self._environment, *self._files) for name in file})

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)

    def add(self, characters: int) -> None:
        """Count text that is added to what the compose files say.

        Raises:
            ExpressionError: it is too much.
        """
        self._added[0] += characters
        if self._added[0] > ADDED_CHARACTERS_MAX:
            raise ExpressionError(
                f"variables and their files make the stack more than {ADDED_CHARACTERS_MAX} "
                "characters longer"
            )


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Expand the variables in a text; a variable that is not set is empty.

    Returns:
        A `Computed` if the text has an expression other than `$$`.

    Raises:
        ExpressionError: an expression is malformed, or a required variable is not set.
    """
    if "$" not in text:
        return text
    expansion = _Expansion(text, variables)
    result = expansion.until("")
    return Computed(result) if expansion.has_variables else result


def expand_all(value: Any, variables: Mapping[str, str]) -> Any:
    """Expand the variables in all texts of a value, except in the keys of mappings.

    Raises:
        ExpressionError: see `expand`; its `path` says in which text.
    """
    if isinstance(value, str):
        return expand(value, variables)
    if isinstance(value, dict):
        return {key: _within(key, item, variables) for key, item in value.items()}
    if isinstance(value, list):
        return [_within(i, item, variables) for i, item in enumerate(value)]
    return value


def _within(key: str | int, value: Any, variables: Mapping[str, str]) -> Any:
    try:
        return expand_all(value, variables)
    except ExpressionError as error:
        error.path = (key, *error.path)
        raise


class _Expansion:
    """The expansion of one text, from left to right."""

    def __init__(self, text: str, variables: Mapping[str, str]) -> None:
        self._text = text
        self._at = 0
        # Where the last expression began.
        self._begin = 0
        self._depth = 0
        self._variables = variables
        self.has_variables = False

    def until(self, end: str, *, is_used: bool = True) -> str:
        """Expand the text up to `end`, and skip that character.

        Args:
            end: the character that ends this part; "" means the end of the text.
            is_used: whether the result is used. If not, a required variable may be missing.
        """
        parts: list[str] = []
        while self._at < len(self._text):
            letter = self._text[self._at]
            if letter == end:
                self._at += 1
                return "".join(parts)
            if letter == "$":
                parts.append(self._expression(is_used=is_used))
                continue
            plain = _PLAIN.match(self._text, self._at)
            parts.append(letter if plain is None else plain[0])
            self._at += len(parts[-1])
        if end:
            raise self._malformed()
        return "".join(parts)

    def _expression(self, *, is_used: bool) -> str:
        self._begin = self._at
        self._at += 1
        if self._text.startswith("$", self._at):
            self._at += 1
            return "$"
        self.has_variables = True
        is_braced = self._text.startswith("{", self._at)
        name = _NAME.match(self._text, self._at + is_braced)
        if name is None:
            raise self._malformed()
        self._at = name.end()
        value = self._variables.get(name[0])
        if not is_braced:
            return value or ""
        operator = _OPERATOR.match(self._text, self._at)
        if operator is None:
            if not self._text.startswith("}", self._at):
                raise self._malformed()
            self._at += 1
            return value or ""
        self._at = operator.end()
        return self._chosen(name[0], value, operator[0], is_used=is_used)

    def _chosen(self, name: str, value: str | None, operator: str, *, is_used: bool) -> str:
        is_there = bool(value) if operator.startswith(":") else value is not None
        wants_other = is_there is operator.endswith("+")
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise ExpressionError(f"expressions are nested more than {_DEPTH_MAX} levels deep")
        other = self.until("}", is_used=is_used and wants_other)
        self._depth -= 1
        if not wants_other:
            return "" if operator.endswith("+") else value or ""
        if operator.endswith("?") and is_used:
            reason = f": {other}" if other else ""
            raise ExpressionError(f"the required variable {name} is missing a value{reason}")
        return other

    def _malformed(self) -> ExpressionError:
        # The text is not quoted, since it may be a password.
        return ExpressionError(
            f"the expression at character {self._begin + 1} is malformed; for a literal dollar "
            "sign use $$"
        )
