"""Expands variables and removes quotes in the arguments of an instruction. Pure.

Source: the Dockerfile reference, "Environment replacement".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from proto.errors import InvalidError
from proto.text import quoted

# `ENV A=$A$A` doubles a value with each line, so the sum of all results needs a limit.
EXPANDED_CHARACTERS_MAX = 64 << 20
NESTING_MAX = 50

_NAME = re.compile(r"\d+|[@*#?$!-]|\w+")
_ORDINARY = re.compile(r"""[^$'"\\`}/]+""")
_GLOB = re.compile(r"\\.?|.", re.DOTALL)


class Expander:
    """Expands the words of one build, and counts the size of the results.

    Args:
        escape: the Dockerfile's escape character.
    """

    def __init__(self, escape: str) -> None:
        self.escape = escape
        self._left = EXPANDED_CHARACTERS_MAX

    def word(self, text: str, variables: Mapping[str, str]) -> str:
        """Expand an argument.

        Raises:
            InvalidError: it is malformed, or a required variable has no value.
        """
        return _Scanner(self, text, variables, self.escape, has_quotes=True).whole()

    def document(self, text: str, variables: Mapping[str, str]) -> str:
        """Expand a here-document, in which quotes are ordinary characters."""
        return _Scanner(self, text, variables, "\\", has_quotes=False).whole()

    def count(self, characters: int) -> None:
        """Account for text that the plan will hold.

        Raises:
            InvalidError: the limit is reached.
        """
        self._left -= characters
        if self._left < 0:
            raise InvalidError(
                f"the Dockerfile expands to more than {EXPANDED_CHARACTERS_MAX >> 20} MiB"
            )


class _Scanner:
    def __init__(
        self,
        owner: Expander,
        text: str,
        variables: Mapping[str, str],
        escape: str,
        *,
        has_quotes: bool,
    ) -> None:
        self._owner = owner
        self._text = text
        self._variables = variables
        self._escape = escape
        self._has_quotes = has_quotes
        self._at = 0
        self._depth = 0

    def whole(self) -> str:
        try:
            return self._until("")
        except InvalidError as error:
            raise InvalidError(f"failed to process {quoted(self._text)}: {error}") from error

    def _take(self) -> str:
        self._at += 1
        return self._text[self._at - 1 : self._at]

    def _skip(self, character: str) -> bool:
        found = self._text.startswith(character, self._at)
        self._at += found
        return found

    def _until(self, end: str, *, keeps_escapes: bool = False) -> str:
        """Expand up to an unquoted `end`, which is "" for the end of the text."""
        parts = []
        while True:
            if ordinary := _ORDINARY.match(self._text, self._at):
                parts.append(ordinary[0])
                self._at = ordinary.end()
            character = self._take()
            if character == end:
                return "".join(parts)
            if not character:
                raise InvalidError(f"syntax error: missing '{end}'")
            if character == "$":
                parts.append(self._variable())
            elif character == self._escape:
                parts.append(character * keeps_escapes + self._take())
            elif character == "'" and self._has_quotes:
                parts.append(self._single_quoted())
            elif character == '"' and self._has_quotes:
                parts.append(self._double_quoted(keeps_escapes=keeps_escapes))
            else:
                parts.append(character)

    def _single_quoted(self) -> str:
        start, end = self._at, self._text.find("'", self._at)
        if end < 0:
            raise InvalidError(
                "unexpected end of statement while looking for matching single-quote"
            )
        self._at = end + 1
        return self._text[start:end]

    def _double_quoted(self, *, keeps_escapes: bool) -> str:
        parts = []
        while (character := self._take()) != '"':
            if not character:
                raise InvalidError(
                    "unexpected end of statement while looking for matching double-quote"
                )
            if character == "$":
                parts.append(self._variable())
            elif character == self._escape and self._text.startswith(
                ('"', "$", character), self._at
            ):
                parts.append(character * keeps_escapes + self._take())
            else:
                parts.append(character)
        return "".join(parts)

    def _name(self) -> str:
        name = _NAME.match(self._text, self._at)
        if name is None:
            return ""
        self._at = name.end()
        return name[0]

    def _variable(self) -> str:
        """Expand what follows a dollar sign."""
        if self._skip("{"):
            self._depth += 1
            if self._depth > NESTING_MAX:
                raise InvalidError(f"substitutions are nested more than {NESTING_MAX} deep")
            value = self._substitution()
            self._depth -= 1
        else:
            name = self._name()
            value = self._variables.get(name, "") if name else "$"
        self._owner.count(len(value))
        return value

    def _substitution(self) -> str:
        if self._text.startswith(("{", "}", ":"), self._at):
            raise InvalidError("syntax error: bad substitution")
        name = self._name()
        value = self._variables.get(name)
        operator = self._take()
        if operator == ":":
            operator += self._take()
        if operator == "}":
            return value or ""
        if operator in {"-", ":-", "+", ":+", "?", ":?"}:
            return _conditional(name, value, operator, self._until("}"))
        if operator in {"#", "%"}:
            is_longest = self._skip(operator)
            pattern = self._until("}", keeps_escapes=True)
            return _trimmed(value or "", pattern, is_suffix=operator == "%", is_longest=is_longest)
        if operator == "/":
            return self._replaced(value or "")
        if operator in {"", ":"}:
            raise InvalidError("syntax error: missing '}'")
        raise InvalidError(f"unsupported modifier ({operator}) in substitution")

    def _replaced(self, value: str) -> str:
        count = 0 if self._skip("/") else 1
        pattern = _compiled(_glob_parts(self._until("/", keeps_escapes=True), ".*"))
        replacement = self._until("}", keeps_escapes=True)

        def replace(_: object) -> str:
            self._owner.count(len(replacement) + 1)
            return replacement

        return str(pattern.sub(replace, value, count))


def _conditional(name: str, value: str | None, operator: str, word: str) -> str:
    """Apply `-`, `+` or `?`. After a colon, an empty value counts as none."""
    if value or (value is not None and operator[0] != ":"):
        return word if operator[-1] == "+" else value
    if operator[-1] == "?":
        default = f"is not allowed to be {'unset' if value is None else 'empty'}"
        raise InvalidError(f"{name}: {word or default}")
    return word if operator[-1] == "-" else ""


def _trimmed(value: str, pattern: str, *, is_suffix: bool, is_longest: bool) -> str:
    """Remove a prefix, or a suffix as a prefix of the reversed value."""
    direction = -1 if is_suffix else 1
    parts = _glob_parts(pattern, ".*" if is_longest else ".*?")[::direction]
    text = value[::direction]
    match = _compiled(parts).match(text)
    return value if match is None else text[match.end() :][::direction]


def _glob_parts(pattern: str, star: str) -> list[str]:
    parts = []
    for part in _GLOB.findall(pattern):
        if part[0] == "\\" and part[1:] not in {"*", "?", "\\", "}", "/"}:
            raise InvalidError(
                f"invalid pattern ({pattern}) in substitution: invalid escape '{part}'"
            )
        parts.append({"*": star, "?": "."}.get(part) or re.escape(part[-1]))
    return parts


def _compiled(parts: list[str]) -> Any:
    """Compile with RE2, which needs linear time for any number of stars."""
    import re2  # type: ignore[import-untyped]  # noqa: PLC0415 -- few Dockerfiles have patterns

    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile("".join(parts), options)
    except re2.error:
        raise InvalidError("the pattern in the substitution is too large") from None
