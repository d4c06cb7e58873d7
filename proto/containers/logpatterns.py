"""The patterns of `logs --grep`: regular expressions in RE2's syntax. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from proto.errors import InvalidError

PATTERN_BYTES_MAX = 1000
_PROGRAM_BYTES_MAX = 2 << 20
_LITERAL = re.compile(r"(?:[^\\.+*?()|\[\]{}^$\n\0]|\\[ -/:-@\[-`{-~])*")
# Escapes and classes are matched so that a ^ or $ in them is not taken for an anchor.
_TOKEN = re.compile(
    r"\\Q.*?(?:\\E|$)|\\[pP]\{[^}]*\}|\\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*\]|[\^$]", re.DOTALL
)
_ANCHORS = frozenset({"^", "$", r"\A", r"\z"})


def find_literal(pattern: str) -> bytes | None:
    """Return the only text that a pattern matches; None if it has operators."""
    return re.sub(r"\\(.)", r"\1", pattern).encode() if _LITERAL.fullmatch(pattern) else None


def remove_anchors(pattern: str) -> str:
    """Return a pattern that also matches where a line has other text before and after it."""

    def replace(token: re.Match[str]) -> str:
        if token[0] not in _ANCHORS:
            return token[0]
        is_first = not token.start() and not pattern.startswith(tuple("*+?{"), token.end())
        return "" if is_first or token.end() == len(pattern) else "(?:)"

    return _TOKEN.sub(replace, pattern)


def compile_pattern(pattern: str) -> Any:
    """Return RE2's object for a pattern. It searches bytes, and never across a line break.

    Raises:
        InvalidError: it is no regular expression.
    """
    import re2  # type: ignore[import-untyped]  # noqa: PLC0415 -- a plain text does not need it

    options = re2.Options()
    options.log_errors, options.max_mem = False, _PROGRAM_BYTES_MAX
    options.never_nl = options.never_capture = True
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace")
        raise InvalidError(
            f"invalid pattern {pattern!r} for grep: {reason}; put \\ before a character such as "
            "( or [ to search for it"
        ) from None


def check_size(pattern: str) -> None:
    """Raise `InvalidError` for a pattern that is too long, or no text."""
    try:
        size = len(pattern.encode())
    except UnicodeEncodeError:
        raise InvalidError("invalid pattern for grep: it is not UTF-8") from None
    if size > PATTERN_BYTES_MAX:
        raise InvalidError(
            f"the pattern for grep has {size} bytes: the limit is {PATTERN_BYTES_MAX}"
        )


def create_matcher(pattern: str) -> Callable[[bytes], bool]:
    """Return a function that tells whether a line of output matches; all match "".

    One line can take seconds, so only child processes call this.

    Raises:
        InvalidError: the pattern is not valid.
    """
    check_size(pattern)
    if (literal := find_literal(pattern)) is not None:
        return lambda line: literal in line
    search = compile_pattern(pattern).search
    return lambda line: search(line.removesuffix(b"\n").removesuffix(b"\r")) is not None
