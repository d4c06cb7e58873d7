"""Reads the times that people type for `volume restore --at`. Without a zone, they are local."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta

from cli.errors import CommandError
from gotext.durations import since_to_instant
from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.text import quoted

_CLOCK = re.compile(r"(today |yesterday )?([0-9]{1,2})(:[0-9]{2}.*)")
_UNIT = re.compile(r" *(s|m|h|d|w)(?:ec(?:ond)?|in(?:ute)?|our|ay|eek)s?\b *")
_EPOCH_SECONDS_MIN, _EPOCH_SECONDS_MAX = 1e9, 1e11


def parse_moment(text: str, now: float) -> float:
    """Return an age or a time in seconds since the epoch, or raise `CommandError`."""
    words = re.sub(r" ?UTC$", "Z", " ".join(text.split()))
    try:
        if (age := read_seconds(_UNIT.sub(r"\1", words.removesuffix(" ago")))) is not None:
            return now - age
        if found := _CLOCK.fullmatch(words):
            return _find_last(found[1], time.fromisoformat(f"{found[2]:0>2}{found[3]}"), now)
        moment = float(since_to_instant(words, now))
        # A small number is an age that lacks its unit.
        is_plain = words.replace(".", "").isdigit()
        if moment < _EPOCH_SECONDS_MAX and not (is_plain and moment < _EPOCH_SECONDS_MIN):
            return moment
    except InvalidError, ValueError:
        pass
    raise CommandError(
        f"invalid --at {quoted(text)}: use an age such as 10m or 3d, or a time such as 14:02, "
        "'2026-01-31 14:02' or 2026-01-31T13:02:00Z"
    )


def _find_last(day: str | None, clock: time, now: float) -> float:
    """A time of day alone means the last time that the clock showed it."""
    today = datetime.fromtimestamp(now, UTC).astimezone(clock.tzinfo).date()
    this, last = (datetime.combine(today - timedelta(back), clock).timestamp() for back in (0, 1))
    return last if day == "yesterday " or (day is None and this > now) else this


def describe_moment(moment: float) -> str:
    """Name a moment in local time, and in UTC as the cluster does."""
    utc = datetime.fromtimestamp(moment, UTC)
    local = utc.astimezone()
    return f"{local:%a %Y-%m-%d %H:%M:%S %Z}" + (
        f" ({utc:%Y-%m-%dT%H:%M:%SZ})" if local.utcoffset() else ""
    )
