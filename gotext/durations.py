"""Reads and writes durations ("1h30m"), times and ages in the forms of Docker's client. Pure.

A duration is a whole number of nanoseconds, as in the Engine API. An age is in seconds.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

from proto.errors import InvalidError
from proto.text import quoted

_UNITS = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "μs": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
}
SECOND = _UNITS["s"]
DURATION_MAX = 2**63 - 1
_PART = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")
_DAYS = re.compile(r"(?<![0-9.])([0-9]{1,6}(?:\.[0-9]{1,9})?)([dw])")
_DIGITS_MAX = 19
"""More digits than `DURATION_MAX` has are too many before the point, and no use behind it."""


def parse_duration(text: str) -> int:
    """Read a duration in Go's form: decimal numbers, each with a unit, and an optional sign.

    Raises:
        InvalidError: the text is no duration. The message is Go's.
    """
    sign = -1 if text.startswith("-") else 1
    rest = text.lstrip("+-") if text[:1] in {"+", "-"} else text
    if rest == "0":
        return 0
    total, at = 0, 0
    invalid = InvalidError(f"time: invalid duration {quoted(text)}")
    if not rest or text[:2] in {"--", "++", "+-", "-+"}:
        raise invalid
    while at < len(rest):
        match = _PART.match(rest, at)
        if match is None or not (match[1] or match[2]):
            raise invalid
        whole, fraction, unit = match[1].lstrip("0"), (match[2] or "")[:_DIGITS_MAX], match[3]
        if not unit:
            raise InvalidError(f"time: missing unit in duration {quoted(text)}")
        if unit not in _UNITS:
            raise InvalidError(f"time: unknown unit {quoted(unit)} in duration {quoted(text)}")
        if len(whole) > _DIGITS_MAX:
            raise invalid
        scale = _UNITS[unit]
        total += int(whole or "0") * scale + int(fraction or "0") * scale // 10 ** len(fraction)
        at = match.end()
    if total > DURATION_MAX:
        raise invalid
    return sign * total


def expand_days(text: str) -> str:
    """Write the days and weeks of a duration, which Go's form lacks, as hours."""
    return _DAYS.sub(lambda part: f"{float(part[1]) * (24 if part[2] == 'd' else 168):f}h", text)


def parse_positive_duration(text: str) -> int:
    """Read a duration in Go's form, and refuse a negative one."""
    value = parse_duration(text)
    if value < 0:
        raise InvalidError("duration cannot be negative")
    return value


def format_duration(nanoseconds: int) -> str:
    """Write a duration in Go's form: "1h0m5s", "1.5s", "100ms", "0s"."""
    sign, value = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    if value == 0:
        return "0s"
    if value < SECOND:
        unit = next(unit for unit in ("ms", "µs", "ns") if value >= _UNITS[unit])
        return f"{sign}{_decimal(value, _UNITS[unit])}{unit}"
    minutes, value = divmod(value, _UNITS["m"])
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


def since_to_instant(text: str, now: float) -> str:
    """Read the value of `--since` as seconds since 1970.

    Args:
        text: an age ("42m"), a time ("2013-01-02T13:23:37Z", "2013-01-02"), or seconds since 1970.
        now: the present time in seconds since 1970.

    Raises:
        InvalidError: the text has none of these forms.
    """
    if not text or re.fullmatch(r"\d+(\.\d+)?", text):
        return text
    try:
        return f"{now - parse_duration(text) / SECOND:.9f}"
    except InvalidError:
        pass
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        message = f'invalid value for "since": failed to parse value as time or duration: "{text}"'
        raise InvalidError(message) from None
    # As in Docker, a time without a zone is in the time zone of this machine.
    return f"{instant.timestamp():.9f}"
