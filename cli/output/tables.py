"""Lays out tables in the format of Docker's client. Pure.

Columns are at least ten characters wide and three spaces apart. The last column is not padded. A
wide character, as in Chinese, counts as two.
"""

from __future__ import annotations

from collections.abc import Sequence

from proto.text import printable

WIDTH_MIN = 10
PADDING = 3


def text_width(text: str) -> int:
    """Return how many character cells a text takes on a terminal."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width  # noqa: PLC0415 -- rare, and costs time

    return sum(
        0 if combining(letter) else 1 + (east_asian_width(letter) in "WF") for letter in text
    )


def layout(rows: Sequence[Sequence[str]], fields: Sequence[str] = ()) -> str:
    """Return the table as text, one line for each row. Line breaks in cells become spaces.

    Args:
        rows: the cells, with those of the header first.
        fields: the names of the columns' fields, if states are to have their colours.
    """
    widths: list[int] = []
    rows = [[printable(cell) for cell in row] for row in rows]
    for row in rows:
        for at, cell in enumerate(row[:-1]):
            width = max(WIDTH_MIN, text_width(cell) + PADDING)
            if at == len(widths):
                widths.append(width)
            elif width > widths[at]:
                widths[at] = width
    lines: list[str] = []
    for row in rows:
        gaps = [" " * (widths[at] - text_width(cell)) for at, cell in enumerate(row[:-1])]
        if fields and lines:
            from cli.output.colours import painted  # noqa: PLC0415 -- only on a terminal

            row = list(map(painted, fields, row, strict=False))  # noqa: PLW2901 -- in colour
        lines.append("".join(map(str.__add__, row, [*gaps, "\n"], strict=True)) if row else "\n")
    return "".join(lines)


def ellipsis(text: str, width: int) -> str:
    """Shorten a text to a width. If anything is cut off, the last character is an ellipsis."""
    if text_width(text) <= width:
        return text
    kept, used = "", 0
    for letter in text:
        used += text_width(letter)
        if used > width - 1:
            break
        kept += letter
    return kept + "…"


def capitalised(text: str) -> str:
    """Return a text with a capital first letter, as Docker's client shows states."""
    return text[:1].upper() + text[1:].lower() if len(text) > 1 else text.lower()
