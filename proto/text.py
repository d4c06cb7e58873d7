"""Makes texts from outside safe to show on a terminal or to write into a log or a table. Pure.

A terminal obeys some characters: an escape sequence can move the cursor, rename the window or type
for the user. A line break can fake another line of a log, and a mark of the writing direction can
make one name look like another. `printable` replaces all such characters. Texts from outside pass
through it when they arrive, so that stored texts are harmless, and again when they are shown, since
not all texts that are shown come from the store.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterable
from datetime import UTC, datetime

CUT_MARK = "…"
"""The last character of a text that was shortened."""

QUOTED_CHARACTERS_MAX = 200
"""How much of a text is quoted in a message: enough to recognise it."""

_DIGITS_MAX = 18

WHITE_SPACE = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(
    map(chr, range(0x2000, 0x200B))
)
"""The white space that Go, and so Docker, strips from texts; `str.strip` strips four more."""


def printable(text: str, characters_max: int | None = None) -> str:
    r"""Return a text as one line without characters that a terminal obeys.

    Line breaks and tabs become spaces; any other character that is not printable is written as
    Python writes it in a string (`\x1b`), so that a reader sees what was sent.

    Args:
        text: any text.
        characters_max: the maximal length of the result; a longer text is cut and ends in
            `CUT_MARK`. None means no limit.
    """
    if characters_max is not None and len(text) > characters_max:
        text = text[:characters_max] + CUT_MARK
    if not text.isprintable():
        text = "".join(_shown(character) for character in text)
    if characters_max is not None and len(text) > characters_max:
        text = text[: characters_max - len(CUT_MARK)] + CUT_MARK
    return text


def well_formed(name: str) -> str:
    """Return the name of a file with U+FFFD for bytes that are no UTF-8, which JSON cannot hold."""
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a file in UTF-8, with or without a BOM; `errors` is as for `bytes.decode`.

    Lines that end in a carriage return alone get line feeds.

    Raises:
        ValueError: it has another encoding. The caller adds the file's name to the message.
    """
    # The codec would let these pass as other characters.
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in data[:2]:
        raise ValueError("it is not UTF-8 text: save the file as UTF-8")
    try:
        text = data.decode("utf-8-sig", errors)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not valid UTF-8: save the file as UTF-8") from None
    return text if "\n" in text else text.replace("\r", "\n")


def lines_of(text: str) -> list[str]:
    r"""Split a text at `\n` or `\r\n`, as Docker and the kernel do.

    `str.splitlines` also splits at form feeds, U+0085, U+2028 and others, which may be parts of a
    line.
    """
    parts = text.split("\n")
    if not parts[-1]:
        del parts[-1]
    return [line.removesuffix("\r") for line in parts]


def printable_lines(text: str) -> str:
    """Return a text as `printable` does, but keep its line breaks and tabs."""
    if text.isprintable():
        return text
    return "\n".join(
        "\t".join(printable(part) for part in line.split("\t")) for line in text.split("\n")
    )


def printable_json(text: str) -> str:
    """Return the same JSON with all characters that a terminal obeys written as JSON's escapes."""
    if text.isprintable():
        return text
    return "".join(
        letter if letter.isprintable() or letter == "\n" else _json_escape(letter)
        for letter in text
    )


def _json_escape(letter: str) -> str:
    units = letter.encode("utf-16-be", "surrogatepass").hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


def whole_number(text: str) -> int | None:
    """Read a whole number; None if the text is not one, or has too many digits for 64 bits.

    Python refuses to read numbers of thousands of digits, with an exception.
    """
    if not (text.isascii() and text.isdecimal() and len(text) <= _DIGITS_MAX):
        return None
    return int(text)


def quoted(text: str) -> str:
    """Return a text as a message can quote it: in double quotes, printable and not too long."""
    return f'"{printable(text, QUOTED_CHARACTERS_MAX)}"'


def system_reason(error: OSError) -> str:
    """Return what the system says of an error, as the end of a sentence."""
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return the end of a message about an unknown word, with the known one that may be meant."""
    import difflib  # noqa: PLC0415 -- only for messages, and `swarm` has to start fast

    near = difflib.get_close_matches(word, known, 1)
    return f"; did you mean {near[0]}?" if near else ""


def _shown(character: str) -> str:
    if character.isprintable():
        return character
    if character.isspace():
        return " "
    return character.encode("unicode_escape").decode("ascii")


def time_of_day(wall: float) -> str:
    """Write seconds since the epoch as the time of day, for "since 12:34:56 UTC" in messages."""
    return datetime.fromtimestamp(wall, UTC).strftime("%H:%M:%S UTC")
