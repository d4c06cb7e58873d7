"""Splits a command line into words, exactly as Docker's client does (`--args`, `--entrypoint`).

These are not a shell's rules: within double quotes a backslash stands for the next letter whatever
that is, and `#` begins a comment only where a word could begin.
Source: github.com/google/shlex, whose results the tests compare by means of Docker's client.
"""

from __future__ import annotations

import re

from proto.errors import InvalidError

_COMMENT = re.compile(r"#[^\n]*")
_PART = re.compile(
    r"""
    (?P<space> [ \t\r\n]+ )
    | ' (?P<plain> [^']* ) '
    | " (?P<quoted> (?: \\. | [^"\\] )* ) "
    | (?P<bare> (?: \\. | [^ \t\r\n\\'"] )+ )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)


def command_words(text: str, *, has_comments: bool = True) -> list[str]:
    """Split a command line; for Docker Compose, `#` begins no comment.

    Raises:
        InvalidError: a quotation or an escape does not end.
    """
    words: list[str] = []
    is_in_word = False
    at = 0
    while at < len(text):
        part = None if is_in_word or not has_comments else _COMMENT.match(text, at)
        if part is not None:
            at = part.end()
            continue
        part = _PART.match(text, at)
        if part is None:
            raise InvalidError(_unended(text[at:]))
        at = part.end()
        if part["space"] is not None:
            is_in_word = False
            continue
        if not is_in_word:
            words.append("")
        is_in_word = True
        words[-1] += part["plain"] or _ESCAPE.sub(r"\1", part["quoted"] or part["bare"] or "")
    return words


def _unended(rest: str) -> str:
    """Say what does not end: the last backslash, or else the quotation that begins the rest."""
    escapes = len(rest) - len(rest.rstrip("\\"))
    if escapes % 2 and not rest.startswith("'"):
        return "EOF found after escape character"
    return "EOF found when expecting closing quote"
