"""The patterns of `.dockerignore` and `COPY --exclude`, for the client and the builder. Pure.

The last pattern that matches a path or one of its parents decides. `*`, `?` and `[...]` stay within
one name, and `**` spans directories.
Source: Docker's manual, "Build context", and github.com/moby/patternmatcher.
"""

from __future__ import annotations

import functools
import math
import posixpath
import re
from collections.abc import Callable, Iterable
from itertools import groupby
from typing import Self

from proto.errors import InvalidError
from proto.parsing.patterns import searcher
from proto.text import decode_text, lines_of, quoted

FILE_BYTES_MAX = 1 << 20
PATTERNS_MAX = 10_000
# With more stars, the backtracking of Python's matcher could take hours, and RE2 is used.
_STARS_MAX = 2
# With two, it needs up to the square of a path's length for each pattern.
_STEPS_MAX = 10_000_000

_TOKEN = re.compile(r"\*\*/?|\*|\?|\\.|\[\^?(?:\\.|[^\]\\])+\]|[^*?\\\[]+", re.DOTALL)
_WILDCARD = re.compile(r"[*?\[\\]")
_CLASS_MEMBER = re.compile(r"\\(.)|(.)", re.DOTALL)


class Patterns:
    """A list of patterns; one that begins with `!` makes an exception.

    Raises:
        InvalidError: a pattern is malformed, or there are too many.
    """

    def __init__(self, patterns: Iterable[str]) -> None:
        self.patterns = [_cleaned(pattern) for pattern in patterns if pattern.strip()]
        if len(self.patterns) > PATTERNS_MAX:
            raise InvalidError(f"there are more than {PATTERNS_MAX:,} exclusion patterns")
        self._exceptions = [pattern[1:] for pattern in self.patterns if pattern[0] == "!"]
        self._rules = [
            (not is_exception, matches)
            for is_exception, run in groupby(reversed(self.patterns), lambda text: text[0] == "!")
            for matches in _matchers([pattern.removeprefix("!") for pattern in run])
        ]

    def excludes(self, path: str) -> bool:
        """Tell whether a path is left out. It is relative to the root, and has no `./`."""
        for verdict, matches in self._rules:
            if matches(path):
                return verdict
        return False

    def may_include_below(self, directory: str) -> bool:
        """Tell whether an exception might keep something in this excluded directory."""
        inside = f"{directory}/"
        for pattern in self._exceptions:
            literal = _WILDCARD.split(pattern, maxsplit=1)[0]
            if literal.startswith(inside):
                return True
            spans = "**" in pattern or pattern.count("/") >= inside.count("/")
            if literal != pattern and spans and inside.startswith(literal):
                return True
        return False


class DockerIgnore(Patterns):
    """The patterns of a `.dockerignore` file."""

    @classmethod
    def parse(cls, data: bytes, name: str = ".dockerignore") -> Self:
        """Read a file as it was saved.

        Raises:
            InvalidError: it is too large, no text, or has a malformed pattern.
        """
        if len(data) > FILE_BYTES_MAX:
            raise InvalidError(f"{name} is larger than {FILE_BYTES_MAX >> 20} MiB")
        try:
            lines = lines_of(decode_text(data, "surrogateescape"))
            return cls(line for line in lines if not line.startswith("#"))
        except (ValueError, InvalidError) as error:
            raise InvalidError(f"{name}: {error}") from error


def _cleaned(pattern: str) -> str:
    text = pattern.strip()
    mark = "!" if text[0] == "!" else ""
    path = text.removeprefix(mark).strip()
    if not path:
        raise InvalidError('illegal exclusion pattern: "!"')
    return mark + (posixpath.normpath(path).lstrip("/") or "/")


def _matchers(patterns: list[str]) -> list[Callable[[str], object]]:
    """Return functions of which one accepts a path if a pattern matches it or a parent."""
    literals = {pattern for pattern in patterns if not _WILDCARD.search(pattern)}
    simple: list[str] = []
    matchers: list[Callable[[str], object]] = []
    for pattern in patterns:
        if pattern in literals:
            continue
        expression = _expression(pattern)
        if expression.count("*") <= _STARS_MAX:
            simple.append(expression)
        else:
            matchers.append(_linear(expression))
    if simple:
        matchers.append(_combine(simple))
    if literals:
        matchers.append(lambda path: _has_prefix(path, literals))
    return matchers


def _combine(expressions: list[str]) -> Callable[[str], object]:
    """Python's matcher is fastest for short paths, but stops all other threads while it runs."""
    quick = re.compile(rf"(?s)(?:{'|'.join(expressions)})(?:/|\Z)").match
    length_max = math.isqrt(_STEPS_MAX // len(expressions))
    linear = functools.cache(lambda: list(map(_linear, expressions)))
    return lambda path: quick(path) if len(path) <= length_max else any(m(path) for m in linear())


def _linear(expression: str) -> Callable[[str], bool]:
    search = searcher(rf"(?s)^{expression}(?:/|\z)")
    return lambda path: search(path.encode(errors="replace").decode())


def _has_prefix(path: str, literals: set[str]) -> bool:
    while path and path not in literals:
        path = path.rpartition("/")[0]
    return bool(path)


def _expression(pattern: str) -> str:
    """Translate a pattern to a regular expression that both Python and RE2 read."""
    tokens = _TOKEN.findall(pattern)
    invalid = InvalidError(f"the pattern {quoted(pattern)} has a syntax error")
    if "".join(tokens) != pattern:
        raise invalid
    parts = []
    for i, part in enumerate(tokens):
        if part.startswith("**"):
            is_prefix = i == 0 and part == "**" and not _WILDCARD.search(pattern, 2)
            parts.append(".*" if i == len(tokens) - 1 or is_prefix else "(?:.*/)?")
        elif part in {"*", "?"}:
            parts.append("[^/]*" if part == "*" else "[^/]")
        elif part[0] == "[":
            parts.append(_character_class(part, invalid))
        else:
            parts.append(re.escape(part[1:] if part[0] == "\\" else part))
    return "".join(parts)


def _character_class(text: str, invalid: InvalidError) -> str:
    negation = "^" if text[1] == "^" else ""
    members = "".join(
        "-" if plain == "-" else re.escape(plain or escaped)
        for escaped, plain in _CLASS_MEMBER.findall(text[1 + len(negation) : -1])
    )
    if not members or "--" in members:
        raise invalid
    try:
        return re.compile(f"[{negation}{members}]").pattern
    except re.error:
        raise invalid from None
