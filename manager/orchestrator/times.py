"""Compares stored times with a clock that may have been set since. Pure.

Tasks and updates have times of day, so that the next leader can go on with each wait. But a clock
may be set, and those of two managers differ. A wait that was begun before that must neither end too
early nor last for hours, so it begins anew at that moment.
"""

from __future__ import annotations

import msgspec

STEP_SECONDS_MIN = 1.0
"""A smaller change of the clock is not taken for one that somebody has made."""


class Times(msgspec.Struct, frozen=True):
    """What a leader knows about its clock.

    Attributes:
        now: seconds since the epoch.
        known_since: since when the leader has read this clock without seeing it set.
        is_set: whether the clock was set at `known_since`; otherwise the manager became the leader.
    """

    now: float
    known_since: float = 0.0
    is_set: bool = False

    def past(self, moment: float) -> float:
        """Return a stored time, or `known_since` if it would be in the future."""
        return min(self.known_since, self.now) if moment > self.now else moment

    def begin(self, moment: float) -> float:
        """Return when a wait has begun that a stored time stands for."""
        past = self.past(moment)
        return max(past, self.known_since) if self.is_set else past

    def end(self, begin: float, end: float) -> float:
        """Return when a stored period ends: later or earlier, if the clock was set meanwhile."""
        return end + self.begin(begin) - begin


class ClockWatch:
    """Notices when a clock is set, by comparing the time of day with the time that has passed."""

    def __init__(self, wall: float, monotonic: float) -> None:
        """Begin with both readings of a clock."""
        self._offset = wall - monotonic
        self._known_since = wall
        self._is_set = False

    def read(self, wall: float, monotonic: float) -> Times:
        """Return what is known about the clock, after another reading."""
        offset = wall - monotonic
        if abs(offset - self._offset) >= STEP_SECONDS_MIN:
            self._known_since, self._is_set = wall, True
        self._offset = offset
        return Times(wall, self._known_since, self._is_set)
