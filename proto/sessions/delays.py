"""Turns observed delays into extra time for a timeout. Pure.

The election timeout and the heartbeat timeout adapt by the same rule. A busy hypervisor pauses a
machine rarely but for seconds, so a mean or a variance (as in the phi-accrual detector) would
forget a pause within a few heartbeats. The rule therefore follows the largest recent delay: it
counts in full for `HOLD_SECONDS`, and then fades to nothing.
"""

from __future__ import annotations

HOLD_SECONDS = 180.0
FADE_SECONDS = 120.0
MEMORY_SECONDS = HOLD_SECONDS + FADE_SECONDS

TOLERATED_SECONDS = 0.5
"""The part of a delay that the fixed timeouts already allow for."""

FACTOR = 4.0
"""The next pause may be much longer than any seen so far."""

_PEAKS_MAX = 16


def faded(seconds: float, age_seconds: float) -> float:
    """Return how much of a delay still counts after some time."""
    return seconds * min(max((MEMORY_SECONDS - age_seconds) / FADE_SECONDS, 0.0), 1.0)


def extra_seconds(delay_seconds: float, seconds_max: float) -> float:
    """Return the time to add to a timeout after such a delay."""
    return min(max(FACTOR * (delay_seconds - TOLERATED_SECONDS), 0.0), seconds_max)


class RecentDelays:
    """The delays that still count; all times are seconds of one monotonic clock."""

    def __init__(self) -> None:
        """Begin without delays."""
        # Pairs of a delay and its time. Each is smaller and newer than the one before it.
        self._peaks: list[tuple[float, float]] = []

    def note(self, seconds: float, now: float) -> None:
        """Record a delay."""
        larger = [peak for peak in self._peaks if faded(peak[0], now - peak[1]) > seconds]
        self._peaks = [*larger[: _PEAKS_MAX - 1], (seconds, now)]

    def largest(self, now: float) -> float:
        """Return the largest delay, as far as it still counts; 0 if there is none."""
        if self._peaks and now - self._peaks[-1][1] >= MEMORY_SECONDS:
            self._peaks = []
        return max((faded(seconds, now - at) for seconds, at in self._peaks), default=0.0)
