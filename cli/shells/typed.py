"""Reads what was typed into a shell, and writes words for its completion. Pure.

Bash hands over the line as it was typed, and puts what it gets into the line as it is. So quotes
are read and written here: a name with a dollar sign or a semicolon must not become a command. Zsh
and fish split and quote by themselves.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from proto.text import printable

# All that bash leaves as it is anywhere in a word.
_PLAIN = "-A-Za-z0-9_@%+=:,./"
# What has a meaning within the quotes, and cannot always be escaped there.
_ENDS_QUOTE = {"'": "'", '"': '"$`\\!'}


class Proposal(NamedTuple):
    """A word that may stand at the cursor, and what it means."""

    word: str
    summary: str = ""


class Typed(NamedTuple):
    """A command line up to the cursor.

    Attributes:
        words: the words before the one at the cursor.
        current: the beginning of the word at the cursor, without quotes.
        kept: how many characters of `current` bash keeps, and does not want to get again.
        quote: the quote that was not closed before the cursor; "" if there is none.
    """

    words: list[str]
    current: str
    kept: int = 0
    quote: str = ""


def read_line(line: str, breaks: str = "") -> Typed:
    """Split a line as a shell does; quotes may still be open.

    Args:
        line: the command line up to the cursor.
        breaks: the characters, beside white space, after which bash completes anew.
    """
    words: list[str] = []
    current, kept, quote, is_word, is_escaped = "", 0, "", False, False
    for letter in line:
        if is_escaped:
            current, is_escaped = current + letter, False
        elif letter == "\\" and quote != "'":
            is_escaped = is_word = True
        elif quote or letter in _ENDS_QUOTE:
            if letter == quote or not quote:
                quote, kept, is_word = "" if quote else letter, len(current), True
            else:
                current += letter
        elif letter.isspace():
            if is_word:
                words.append(current)
            current, kept, is_word = "", 0, False
        else:
            current, is_word = current + letter, True
            if letter in breaks:
                kept = len(current)
    return Typed(words, current, kept, quote)


def for_bash(typed: Typed, proposals: Iterable[Proposal]) -> list[str]:
    """Write what bash puts into the line in place of the part that it does not keep."""
    words = [proposal.word[typed.kept :] for proposal in proposals]
    if typed.quote:
        return [word for word in words if not set(word) & set(_ENDS_QUOTE[typed.quote])]
    return [re.sub(f"([^{_PLAIN}\x80-\U0010ffff])", r"\\\1", word) for word in words]


def for_zsh(proposals: Iterable[Proposal]) -> list[str]:
    """Write words and their meaning for zsh's function `_describe`, which separates by colons."""
    return [
        re.sub(r"([\\:])", r"\\\1", proposal.word) + f":{printable(proposal.summary)}"
        for proposal in proposals
    ]


def for_fish(proposals: Iterable[Proposal]) -> list[str]:
    """Write words and their meaning for fish, which separates by tabs."""
    return [f"{proposal.word}\t{printable(proposal.summary)}" for proposal in proposals]
