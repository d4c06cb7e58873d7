"""The rule for stored times of day, which a wrong clock may have written. Pure.

A time in the future makes work due, and never causes a deletion. So work that waits for a stored
time asks `has_elapsed` or `find_due_time`, and a retention neither expires nor counts an item for
which `is_future` holds.
"""

from __future__ import annotations

from collections.abc import Sequence

_SKEW_SECONDS = 60.0
"""How much the clocks of two nodes may differ without either being wrong."""
_JUMP_SECONDS_MIN = 36 * 3600.0
_DOUBT_SECONDS = 86_400.0
_AGE_SECONDS_MAX = 365 * 86_400.0


def is_future(at: float, now: float) -> bool:
    """Tell whether something that has happened has a time that is yet to come."""
    return at > now + _SKEW_SECONDS


def discard_future(at: float, now: float) -> float:
    """Return the time of something that has happened; 0, for unknown, if it is in the future."""
    return 0.0 if is_future(at, now) else at


def estimate_age(at: float, now: float) -> float:
    """Return the age of an item that is kept for days; 0 if a wrong clock is likelier than that."""
    return now - at if 0 < now - at < _AGE_SECONDS_MAX else 0.0


def has_elapsed(since: float, seconds: float, now: float) -> bool:
    """Tell whether a wait is over. Never use this for the age at which something is deleted."""
    return now >= since + seconds or is_future(since, now)


def find_due_time(planned_at: float, wait_seconds_max: float, now: float) -> float:
    """Return a planned time; `now` if it is further away than the longest wait explains."""
    return now if is_future(planned_at - wait_seconds_max, now) else planned_at


def find_jump(times: Sequence[float], now: float) -> int:
    """Return the index of the first time after a recent and unusually long gap; 0 if none.

    A clock that has jumped ahead looks like a long outage. In both cases, a retention should not
    expire the earlier items at once. `times` are in the order in which they were stored.
    """
    former_gap = 0.0
    for index in range(1, len(times)):
        gap = times[index] - times[index - 1]
        if gap > max(_JUMP_SECONDS_MIN, 2 * former_gap) and now - times[index] < _DOUBT_SECONDS:
            return index
        former_gap = gap
    return 0
