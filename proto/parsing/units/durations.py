"""Reads durations: Go's form, such as `1h30m` or `0.5h`, with days and weeks. Pure."""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.parsing.units import TEXT_CHARACTERS_MAX, scale_number
from proto.text import quoted

SECOND = 1_000_000_000
DURATION_MAX = 2**63 - 1
UNIT_NANOSECONDS = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "μs": 1_000,
    "ms": 1_000_000,
    "s": SECOND,
    "m": 60 * SECOND,
    "h": 3600 * SECOND,
    "d": 86_400 * SECOND,
    "w": 7 * 86_400 * SECOND,
}

# The patterns are compiled at their first use, since most commands read no duration.
_PART = r"(?!\Z)([0-9]*)(?:\.([0-9]*))?([^0-9.]*)"
# Released flags take a duration of its own after the days: `1d+2h`, `1d0`, `1d-0s`.
_AFTER_DAYS = r"(?<=[dw])(?:[+-]?0\Z|\+(?=[0-9.])|-(?=[0.][^1-9-]*\Z))"


def parse_duration(text: str) -> int:
    """Return nanoseconds that fit into the Engine API's 64 bits, and may be negative.

    Raises:
        InvalidError: the text is no such duration. The message is Go's.
    """
    nanoseconds = _sum_parts(text)
    if abs(nanoseconds) > DURATION_MAX:
        raise _invalid(text)
    return nanoseconds


def parse_positive_duration(text: str) -> int:
    """Like `parse_duration`, but reject a negative duration."""
    return _reject_negative(parse_duration(text))


def parse_seconds(text: str) -> float:
    """Return seconds that are finite and not negative, or raise `InvalidError`."""
    return _reject_negative(_sum_parts(text)) / SECOND


def read_seconds(text: str) -> float | None:
    """Like `parse_seconds`, but return None for an invalid text."""
    try:
        return parse_seconds(text) if text else None
    except InvalidError:
        return None


def _sum_parts(text: str) -> int:
    rest = text[1:] if text.startswith(("+", "-")) else text
    if rest.lstrip("+-") == "0":
        return 0
    if not 0 < len(rest) <= TEXT_CHARACTERS_MAX:
        raise _invalid(text)
    if "d" in rest or "w" in rest:
        rest = re.sub(_AFTER_DAYS, "", rest)
    total = 0
    for whole, fraction, unit in re.findall(_PART, rest):
        if not (whole or fraction):
            raise _invalid(text)
        if not unit:
            raise InvalidError(f"time: missing unit in duration {quoted(text)}")
        if unit not in UNIT_NANOSECONDS:
            raise InvalidError(f"time: unknown unit {quoted(unit)} in duration {quoted(text)}")
        if (part := scale_number(whole, fraction, UNIT_NANOSECONDS[unit])) is None:
            raise _invalid(text)
        total += part
    return -total if text.startswith("-") else total


def _reject_negative(nanoseconds: int) -> int:
    if nanoseconds < 0:
        raise InvalidError("duration cannot be negative")
    return nanoseconds


def _invalid(text: str) -> InvalidError:
    return InvalidError(f"time: invalid duration {quoted(text)}")
