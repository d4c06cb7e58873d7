"""Reads `.env`, the file of variables beside a compose file. Pure.

Source: "Env file syntax" of Docker Compose, where such files come from. The files of `env_file` and
of `docker service create --env-file` have another syntax, without quotes: `envfile.py`.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import override

from proto.errors import InvalidError
from proto.text import system_reason
from stack.report import LimitError
from stack.variables.interpolation import ExpressionError, Variables, expand, refuse_references

_SKIPPED = re.compile(r"(?:\s+|#[^\n]*)*")
_NAME = re.compile(r"(?:export[ \t]+)?([\w.-]+)[ \t]*(?:([=:])[ \t]*|(?=\n|\Z))")
_VALUE = re.compile(
    r"""
    ' (?P<literal> (?: \\. | [^'\\] )* ) ' [ \t]* (?: \#[^\n]* )? (?= \n | \Z )
    | " (?P<quoted> (?: \\. | [^"\\] )* ) " [ \t]* (?: \#[^\n]* )? (?= \n | \Z )
    | (?P<bare> (?!['"]) [^\n]*? ) (?: [ ]\#[^\n]* )? (?= \n | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "$": "$$"}
_LINE = re.compile(r"[^\n]*")
_SURROGATE = re.compile("[\udc00-\udfff]")


def read_dotenv(
    text: str, environment: Mapping[str, str], path: str, *others: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables of a file.

    Args:
        text: the content of the file.
        environment: what values may refer to, beside the variables above them; it overrides these.
        path: the name of the file, for messages. They never contain a value, as it may be secret.
        others: what values may refer to as well; the file overrides these.

    Raises:
        InvalidError: a line is malformed.
    """
    found: dict[str, str] = {}
    known = Variables(environment, found, *others).with_references()
    text = text.replace("\r\n", "\n")
    at = _end(_SKIPPED.match(text))
    while at < len(text):
        try:
            at = _read_one(text, at, found, known)
        except InvalidError as error:
            line = text.count("\n", 0, at) + 1
            raise InvalidError(f"{path}:{line}: {error.message}") from None
        at = _end(_SKIPPED.match(text, at))
    return found


class OptionalDotenv(Mapping[str, str]):
    """A `.env` that nobody has named. It may be another tool's, so it does no harm unless used.

    It is read at the first lookup. A line that is no definition gets a warning, and a variable
    with an invalid value is an error only when it is looked up.
    """

    def __init__(
        self,
        read: Callable[[], str],
        environment: Mapping[str, str],
        path: str,
        warn: Callable[[str], None],
        stored: Mapping[str, str] = {},
    ) -> None:
        """Create it; `read` returns the text, with surrogates for invalid bytes."""
        self._read = read
        self._stored = stored
        self._environment = environment
        self._path = path
        self._warn = warn
        self._errors: dict[str, str] = {}
        # For each variable, the names of those that its value uses and that are not set.
        self._unset: dict[str, list[str]] = {}

    @cached_property
    def _found(self) -> dict[str, str]:
        try:
            text = self._read().replace("\r\n", "\n")
        except FileNotFoundError, IsADirectoryError:
            return {}
        except OSError as error:
            if error.errno == errno.EILSEQ:  # Its variables would silently get their defaults.
                raise InvalidError(f"{self._path}: {system_reason(error)}") from None
            self._warn(f"{self._path} is skipped: {system_reason(error)}")
            return {}
        found: dict[str, str] = {}
        known = Variables(self._environment, found, self._stored).with_references()
        skipped, line, counted = [], 1, 0
        at = _end(_SKIPPED.match(text))
        while at < len(text):
            line, counted = line + text.count("\n", counted, at), at
            name = _NAME.match(text, at)
            if name is None:
                skipped.append(line)
                at = _end(_LINE.match(text, at))
            else:
                at = self._read_definition(text, name, line, found, known)
            at = _end(_SKIPPED.match(text, at))
        if skipped:
            more = f" and {len(skipped) - 1} more are" if skipped[1:] else " is"
            self._warn(f"{self._path}: line {skipped[0]}{more} skipped: use NAME=value")
        return found

    def _read_definition(
        self, text: str, name: re.Match[str], line: int, found: dict[str, str], known: Variables
    ) -> int:
        known.unset.clear()
        known.used.clear()
        try:
            end = _read_one(text, name.start(), found, known)
        except LimitError:
            raise
        except InvalidError as error:
            found[name[1]], self._errors[name[1]] = "", f"{self._path}:{line}: {error.message}"
            return _end(_LINE.match(text, name.start()))
        error_of = (self._errors[used] for used in sorted(known.used) if used in self._errors)
        problem = next(error_of, "")
        if _SURROGATE.search(found.get(name[1], "")):
            problem = f"{self._path}:{line}: {name[1]} is not valid UTF-8: save the file as UTF-8"
        if problem:
            self._errors[name[1]] = problem
        elif name[2]:
            self._errors.pop(name[1], None)
        self._unset[name[1]] = sorted(known.unset)
        return end

    @override
    def __getitem__(self, name: str) -> str:
        value = self._found[name]
        if name in self._errors:
            raise ExpressionError(self._errors[name])
        if self._unset.get(name):
            self._warn(
                f"{self._path}: the value of {name} uses a variable that is not set; for a literal "
                "dollar sign, use single quotes"
            )
        return refuse_references(value)

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._found

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._found)

    @override
    def __len__(self) -> int:
        return len(self._found)


def _read_one(text: str, at: int, found: dict[str, str], known: Mapping[str, str]) -> int:
    """Read the variable that begins at a position; return where it ends."""
    name = _NAME.match(text, at)
    if name is None:
        raise InvalidError("invalid variable definition: use NAME=value")
    if name[2] is None:
        return name.end()  # Its value is that of the environment.
    value = _VALUE.match(text, name.end())
    if value is None:
        raise InvalidError(
            f"the value of {name[1]} has an unterminated quote, or text after the closing quote"
        )
    try:
        found[name[1]] = _value_of(value, known)
    except ExpressionError as error:
        kind = LimitError if isinstance(error, LimitError) else InvalidError
        raise kind(f"{name[1]} cannot be expanded: {error.message}") from None
    return value.end()


def _end(match: re.Match[str] | None) -> int:
    assert match is not None, "the pattern also matches nothing"
    return match.end()


def _value_of(match: re.Match[str], known: Mapping[str, str]) -> str:
    if match["literal"] is not None:
        return match["literal"].replace("\\'", "'")
    if match["quoted"] is not None:
        text = _ESCAPE.sub(lambda one: _ESCAPES.get(one[1], one[0]), match["quoted"])
    else:
        text = match["bare"].strip()
    return str(expand(text, known))
