"""Expands variables in the values of a compose file: `$NAME`, `${NAME:-default}` and so on. Pure.

Source: docker/cli `cli/compose/template`. Nested expressions and `${NAME:+value}` come from the
Compose specification; Docker's client does not support them in stacks. As in Compose, a dollar sign
that begins no expression stands for itself.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, override

from proto.errors import InvalidError
from stack.report import LimitError
from stack.variables.secret_references import (
    allows_references,
    find_references,
    format_reference,
    show_references,
)

_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")
_PART = re.compile(rf"[^$}}]+|\$\$|\$(?P<name>{_NAME.pattern})|.")
_OPERATOR = re.compile(r":?[-?+]")
# Far more than people write, and far less than Python's stack holds.
_DEPTH_MAX = 50

ADDED_CHARACTERS_MAX = 5_000_000
"""How much text variables and their files may add to the files of a stack, with all their uses."""


class Computed(str):
    """A text that came from an expression, so it may also be read as a number or a boolean."""

    __slots__ = ()


UNEXPANDED = Computed()
"""Stands for a text whose error has been reported."""


class ExpressionError(InvalidError):
    """An expression is malformed, or a required variable is not set.

    Attributes:
        path: the path of the text within the value that was expanded.
    """

    path: tuple[str | int, ...] = ()


class ExpansionLimitError(ExpressionError, LimitError):
    """Variables add too much text."""


class SecretVariableError(ExpressionError):
    """A secret variable of the stack was looked up; only the leader has its value.

    Attributes:
        text: the value that was looked up, with references to the secret variables in it.
    """

    def __init__(self, name: str, text: str = "") -> None:
        """Name the variable, and say how it can be used."""
        super().__init__(
            f"the variable {name} is secret, so it can only feed a secret (`environment: {name}`), "
            "or be used in a service's environment values, command, entrypoint and healthcheck test"
        )
        self.text = text or format_reference(name)


def refuse_references(text: str) -> str:
    """Return a text, or raise `SecretVariableError` if it refers to a secret variable."""
    if names := find_references(text):
        raise SecretVariableError(names[0], text)
    return text


class Variables(Mapping[str, str]):
    """The variables that compose files may use; those of the environment override those of files.

    A few lines can use a long value a thousand times, so the length of each use is counted.

    Attributes:
        used: the names of those that were taken from files.
        unset: the names of those that expressions use without a default, and that are not set.
        found: the names that were looked up and have a value; `missing` has the others.
    """

    def __init__(self, environment: Mapping[str, str], *files: Mapping[str, str]) -> None:
        """Create the variables; those of earlier files override those of later ones."""
        self._environment = environment
        self._files = files
        self._fixed: Mapping[str, str] = {}
        self._added = [0]
        self._has_references = False
        self.used: set[str] = set()
        self.unset: set[str] = set()
        self.found: set[str] = set()
        self.missing: set[str] = set()

    def with_file(self, file: Mapping[str, str]) -> Variables:
        """Return these variables with those of another file; their uses are counted together."""
        view: Variables = copy.copy(self)
        view._files = (*self._files, file)
        return view

    def with_value(self, name: str, value: str) -> Variables:
        """Return these variables with one that overrides all others of its name."""
        view: Variables = copy.copy(self)
        view._fixed = {**self._fixed, name: value}
        return view

    def with_references(self) -> Variables:
        """Return a view in which a secret variable gives a reference instead of an error."""
        view: Variables = copy.copy(self)
        view._has_references = True
        return view

    @property
    def sources(self) -> tuple[Mapping[str, str], ...]:
        """The environment and the files."""
        return (self._fixed, self._environment, *self._files)

    @override
    def __getitem__(self, name: str) -> str:
        try:
            value = refuse_references(self._look_up(name))
        except SecretVariableError as error:
            if not self._has_references:
                raise
            value = error.text
        self.found.add(name)
        self.add(len(value))
        return value

    def _look_up(self, name: str) -> str:
        value = self._fixed[name] if name in self._fixed else self._environment.get(name)
        if value is None:
            value = next(file[name] for file in (*self._files, {name: None}) if name in file)
            if value is None:
                self.missing.add(name)
                raise KeyError(name)
            self.used.add(name)
        return value

    def find_file(self, name: str) -> Mapping[str, str] | None:
        """Return the first of the files that has a name."""
        return next((file for file in self._files if name in file), None)

    def is_secret(self, name: str) -> bool:
        """Tell whether a name stands for a secret variable of the stack, which counts as a use.

        Raises:
            SecretVariableError: a file has built its value from a secret variable.
        """
        try:
            refuse_references(self.get(name, ""))
        except SecretVariableError as error:
            if error.text != format_reference(name):
                raise
            self.found.add(name)
            return True
        return False

    @override
    def __iter__(self) -> Iterator[str]:
        return iter({name for file in self.sources for name in file})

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
            raise ExpansionLimitError(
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


def expand_all(
    value: Any, variables: Mapping[str, str], fail: Callable[[ExpressionError], None] | None = None
) -> Any:
    """Expand the variables in all texts of a value, except in the keys of mappings.

    Args:
        value: the value.
        variables: what the names stand for.
        fail: takes each error instead of its being raised; its text becomes `UNEXPANDED`.

    Raises:
        ExpressionError: see `expand`; its `path` says in which text.
    """
    referring = variables.with_references() if isinstance(variables, Variables) else variables

    def expanded(item: Any, path: tuple[str | int, ...]) -> Any:
        if isinstance(item, dict):
            return {key: expanded(inner, (*path, key)) for key, inner in item.items()}
        if isinstance(item, list):
            return [expanded(inner, (*path, i)) for i, inner in enumerate(item)]
        if not isinstance(item, str) or "$" not in item:
            return item
        try:
            return expand(item, referring if allows_references(path) else variables)
        except ExpressionError as error:
            error.path = path
            if fail is None:
                raise
            fail(error)
            return UNEXPANDED

    return expanded(value, ())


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
        # The parts that are `$NAME` without braces, by position. In a default with a dollar sign
        # that begins no expression, such as a bcrypt hash, they are literal, as in Docker.
        bare: dict[int, str] = {}
        has_lone_dollar = False
        while not (end and self._text.startswith(end, self._at)):
            if self._at == len(self._text):
                if end:
                    raise self._malformed()
                break
            if self._text.startswith("${", self._at):
                parts.append(self._braced(is_used=is_used))
                continue
            part = _PART.match(self._text, self._at)
            assert part is not None, "the pattern matches any character"
            self._at = part.end()
            has_lone_dollar |= part[0] == "$"
            if part["name"]:
                bare[len(parts)] = part["name"]
            parts.append("$" if part[0] == "$$" else part[0])
        self._at += len(end)
        for position, name in () if end and has_lone_dollar else bare.items():
            parts[position] = self._value(name) if is_used else ""
        return "".join(parts)

    def _value(self, name: str) -> str:
        self.has_variables = True
        value = self._variables.get(name)
        if value is None and isinstance(self._variables, Variables):
            self._variables.unset.add(name)
        return value or ""

    def _braced(self, *, is_used: bool) -> str:
        self._begin = self._at
        self.has_variables = True
        name = _NAME.match(self._text, self._at + len("${"))
        if name is None:
            raise self._malformed()
        self._at = name.end()
        operator = _OPERATOR.match(self._text, self._at)
        if operator is None:
            if not self._text.startswith("}", self._at):
                raise self._malformed()
            self._at += 1
            return self._value(name[0]) if is_used else ""
        self._at = operator.end()
        value = self._variables.get(name[0]) if is_used else None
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
            reason = f": {show_references(other)}" if other else ""
            raise ExpressionError(f"the required variable {name} is missing a value{reason}")
        return other

    def _malformed(self) -> ExpressionError:
        # The text is not quoted, since it may be a password.
        return ExpressionError(
            f"the expression at character {self._begin + 1} is malformed; for a literal dollar "
            "sign use $$"
        )
