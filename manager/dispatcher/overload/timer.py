"""Measures how late a host's event loop is, by one of its timers. Pure."""

from __future__ import annotations

from manager.dispatcher.overload.lateness import LATE_SECONDS_MIN

_PAUSE_SECONDS, _RECOVERY_SECONDS = 2.0, 3.0


class TimerDelays:
    """The delays of a repeated timer; times are monotonic seconds.

    An overdue timer counts as well: after a pause, other callbacks may run before it.
    """

    def __init__(self) -> None:
        """Start without a timer."""
        self._due_at = float("inf")
        self._late_at = self._paused_at = float("-inf")
        self._longest = 0.0

    def start(self, due_at: float) -> None:
        """Record when the timer should fire."""
        self._due_at = due_at

    def finish(self, now: float) -> None:
        """Record that it has fired."""
        self._observe(now)
        self._due_at = float("inf")

    def was_late(self, since: float, now: float) -> bool:
        """Tell whether there was a delay since that time."""
        self._observe(now)
        return self._late_at >= since

    def has_just_paused(self, now: float) -> bool:
        """Tell whether the host has had no time yet to find the leader after a pause of its own."""
        self._observe(now)
        return now - self._paused_at < _RECOVERY_SECONDS

    def take_longest(self, now: float) -> float:
        """Return the longest delay since the last call; 0 if none was long enough to count."""
        self._observe(now)
        longest, self._longest = self._longest, 0.0
        return longest

    def _observe(self, now: float) -> None:
        if now - self._due_at >= LATE_SECONDS_MIN:
            self._late_at, self._longest = now, max(self._longest, now - self._due_at)
        if now - self._due_at >= _PAUSE_SECONDS:
            self._paused_at = now
