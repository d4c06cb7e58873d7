"""Reads sizes, such as `512m`, `64Mi` or `1.5 GiB`; without a unit, in bytes. Pure."""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.parsing.units import TEXT_CHARACTERS_MAX, scale_number
from proto.text import QUOTED_CHARACTERS_MAX, printable

_PREFIXES = "kmgtpezy"
# The patterns are compiled at their first use, since most commands read no size.
_SIZE = r"(?s)([0-9]+)(?:\.([0-9]+))?(?!\.?[0-9]) ?(.*)"
_UNIT = rf"(?i)([{_PREFIXES}])?i?b?"


def parse_bytes(text: str, *, base: int = 1024) -> int:
    """Return whole bytes. `base` is the value of `k`, however the unit is spelt.

    Raises:
        InvalidError: the text is no size. The message is that of Docker's client.
    """
    match = re.fullmatch(_SIZE, text) if len(text) <= TEXT_CHARACTERS_MAX else None
    if match is None:
        raise _invalid("size", text)
    whole, fraction, suffix = match.groups("")
    if (unit := re.fullmatch(_UNIT, suffix)) is None:
        raise _invalid("suffix", suffix.lower())
    power = _PREFIXES.index(unit[1].lower()) + 1 if unit[1] else 0
    if (size := scale_number(whole, fraction, base**power)) is None:
        raise _invalid("size", text)
    return size


def read_bytes(text: str, *, base: int = 1024) -> int | None:
    """Like `parse_bytes`, but return None for an invalid text."""
    try:
        return parse_bytes(text, base=base)
    except InvalidError:
        return None


def _invalid(what: str, text: str) -> InvalidError:
    return InvalidError(f"invalid {what}: '{printable(text, QUOTED_CHARACTERS_MAX)}'")
