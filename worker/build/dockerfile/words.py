"""Splits the text of an instruction into flags, words and here-document markers. Pure."""

from __future__ import annotations

import json
import re
from functools import cache

import msgspec

from proto.errors import InvalidError
from proto.text import WHITE_SPACE

_BLANKS = re.compile(r"[\t\v\f\r ]+")
_MARKER = re.compile(r"\d*<<(?P<strip>-?)[ \t]*(?P<name>[^<]+)")
# A word of a shell command. Blanks after `<<` do not end it.
_SHELL_WORD = re.compile(r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|<<-?[ \t]*|[^\s'"\\])+|(\S)""")
_QUOTING = re.compile(r"""'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)""")
_SURROGATE = re.compile("[\ud800-\udfff]")


class Marker(msgspec.Struct, frozen=True):
    """`<<NAME`, which announces a here-document.

    Attributes:
        strips_tabs: it was written `<<-NAME`.
        expands: the name has no quotes.
    """

    name: str
    strips_tabs: bool
    expands: bool


def first_word(text: str) -> tuple[str, str]:
    """Return the first word, and the rest."""
    word, *rest = _BLANKS.split(text.strip(WHITE_SPACE), maxsplit=1)
    return word, rest[0] if rest else ""


def plain_words(text: str) -> list[str]:
    """Split at blanks, also within quotes."""
    return _BLANKS.split(text) if text else []


def quoted_words(text: str, escape: str) -> list[str]:
    """Split at blanks outside quotes. Quotes and escape characters stay for the expansion."""
    return [word[0] for word in _word_pattern(escape).finditer(text)]


def split_flags(text: str, escape: str) -> tuple[list[str], str]:
    """Return the leading `--flag` words without their quotes, and the rest."""
    flags: list[str] = []
    unquote = re.compile(rf"""\{escape}(.?)|(["'])((?:\{escape}.?|(?!\2).)*)\2?""")
    unescape = re.compile(rf"\{escape}(.?)")
    for word in _word_pattern(escape).finditer(text):
        if word[0] == "--":
            return flags, text[word.end() :].strip(WHITE_SPACE)
        if not word[0].startswith("--"):
            return flags, text[word.start() :]
        flags.append(
            unquote.sub(lambda part: part[1] or unescape.sub(r"\1", part[3] or ""), word[0])
        )
    return flags, ""


@cache
def _word_pattern(escape: str) -> re.Pattern[str]:
    return re.compile(
        rf"""(?:'[^']*'?|"(?:\{escape}.?|[^"\{escape}])*"?|\{escape}.?|[^\s'"\{escape}]+)+"""
    )


def json_words(text: str) -> list[str] | None:
    """Return the words of the exec form, or None if the text is no JSON array.

    Raises:
        InvalidError: the array has a member that is not a string.
    """
    if not text.startswith("["):
        return None
    try:
        words = json.loads(text)
    except ValueError, RecursionError:
        return None
    if not all(isinstance(word, str) for word in words):
        raise InvalidError("when using JSON array syntax, arrays must be comprised of strings only")
    return [_SURROGATE.sub("\ufffd", word) for word in words]


def marker_of(word: str) -> Marker | None:
    """Read a word that announces a here-document; None for any other text."""
    match = _MARKER.fullmatch(word)
    if match is None or _shell_words(match["name"]) != [match["name"]]:
        return None
    name = _QUOTING.sub(lambda part: part[1] or part[2] or part[3] or "", match["name"])
    is_quoted = any(part[3] is None for part in _QUOTING.finditer(match["name"]))
    return Marker(name, bool(match["strip"]), not is_quoted) if name else None


def markers_in(line: str) -> list[Marker]:
    """Return the here-documents that a line announces, in order."""
    return [marker for word in _shell_words(line) if (marker := marker_of(word))]


def _shell_words(text: str) -> list[str]:
    """Split a shell command; one with an unclosed quote has no words."""
    words = []
    for word in _SHELL_WORD.finditer(text):
        if word[1] in {"'", '"'}:
            return []
        words.append(word[0])
    return words
