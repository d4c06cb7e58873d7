"""Writes durations ("1h30m") and ages, and reads and writes times, as Docker's client does. Pure.

A duration is a whole number of nanoseconds, as in the Engine API. An age is in seconds.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

from proto.errors import InvalidError
from proto.parsing.units.durations import (
    SECOND,
    UNIT_NANOSECONDS,
    parse_duration,
)
from proto.text import quoted


def format_duration(nanoseconds: int) -> str:
    """Write a duration in Go's form: "1h0m5s", "1.5s", "100ms", "0s"."""
    sign, value = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    if value == 0:
        return "0s"
    if value < SECOND:
        unit = next(unit for unit in ("ms", "µs", "ns") if value >= UNIT_NANOSECONDS[unit])
        return f"{sign}{_decimal(value, UNIT_NANOSECONDS[unit])}{unit}"
    minutes, value = divmod(value, UNIT_NANOSECONDS["m"])
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{text}{_decimal(value, SECOND)}s"


def _decimal(value: int, scale: int) -> str:
    whole, rest = divmod(value, scale)
    if not rest:
        return str(whole)
    return f"{whole}.{rest:0{len(str(scale)) - 1}d}".rstrip("0")


# Up to this number of hours, an age is written in this unit, which has so many hours.
_LONG = (
    (48, 1, "hours"),
    (24 * 7 * 2, 24, "days"),
    (24 * 30 * 2, 24 * 7, "weeks"),
    (24 * 365 * 2, 24 * 30, "months"),
)


def human_duration(seconds: float) -> str:
    """Write a rough duration for people: "5 seconds", "About a minute", "3 weeks".

    Source: the thresholds of Docker's client, checked against its output.
    """
    whole = int(seconds)
    minutes = whole // 60
    hours = int(seconds / 3600 + 0.5)
    if whole < 1:
        return "Less than a second"
    if minutes < 1:
        return "1 second" if whole == 1 else f"{whole} seconds"
    if minutes < 60:  # noqa: PLR2004 -- minutes in an hour
        return "About a minute" if minutes == 1 else f"{minutes} minutes"
    if hours == 1:
        return "About an hour"
    for limit, divisor, unit in _LONG:
        if hours < limit:
            return f"{hours // divisor} {unit}"
    return f"{int(seconds / 3600 / 24 / 365)} years"


def parse_instant(text: str) -> float | None:
    """Read a time in RFC 3339's form as seconds since 1970; None for "" and for Go's zero time."""
    if not text or text.startswith("0001-"):
        return None
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        return None
    if instant.tzinfo is None:
        instant = instant.replace(tzinfo=UTC)
    return instant.timestamp()


def format_instant(text: str) -> str:
    """Rewrite a time from RFC 3339's form to Go's: `2026-08-18 09:00:00.5 +0000 UTC`."""
    match = re.fullmatch(r"(\d+-\d+-\d+)T(\d+:\d+:\d+)(\.\d+)?(?:Z|([+-]\d\d):(\d\d))", text)
    if match is None:
        return text
    date, time, fraction, hours, minutes = match.groups()
    zone = f"{hours}{minutes} {hours}{minutes}" if hours else "+0000 UTC"
    return f"{date} {time}{(fraction or '').rstrip('0').rstrip('.')} {zone}"


def format_local(seconds: float) -> str:
    """Write a time in Go's form, in the time zone of this machine."""
    instant = datetime.fromtimestamp(seconds, UTC).astimezone()
    return instant.strftime("%Y-%m-%d %H:%M:%S %z %Z")


def since_to_instant(text: str, now: float, name: str = "since") -> str:
    """Read the value of `--since` as seconds since 1970.

    Args:
        text: an age ("42m"), a time ("2013-01-02T13:23:37Z", "2013-01-02"), or seconds since 1970.
        now: the present time in seconds since 1970.
        name: the flag's name, for the error.

    Raises:
        InvalidError: the text has none of these forms.
    """
    if not text or re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
        return text
    try:
        return f"{now - parse_duration(text) / SECOND:.9f}"
    except InvalidError:
        pass
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        message = (
            f'invalid value for "{name}": failed to parse value as time or duration: {quoted(text)}'
        )
        raise InvalidError(message) from None
    # As in Docker, a time without a zone is in the time zone of this machine.
    if (seconds := instant.replace(microsecond=0).timestamp()) < 0:
        return f"{instant.timestamp():.9f}"
    # A float would round the time of a line, which has nanoseconds.
    fraction = re.search(r"[.,]([0-9]{1,9})", text)
    return f"{seconds:.0f}.{(fraction[1] if fraction else '').ljust(9, '0')}"
