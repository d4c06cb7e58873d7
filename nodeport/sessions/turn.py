"""When a node that has lost its session searches for the leader. Pure.

After the loss of a leader all nodes search, and each search costs the managers a handshake or two.
So each node draws its turn within the time that the last leader has named, which grows with the
cluster (`SessionInfo.spread_seconds`).
"""

from __future__ import annotations

import random

from proto.system.backoff import add_jitter, grow_pause

BUSY_SECONDS_MIN = 1.0
"""Managers that take so long to answer are busy."""

_STALLED_SECONDS_MIN = 8.0
"""An attempt at a dead or unreachable manager fails much sooner."""
_FIRST_BACKOFF_SECONDS = 4.0
"""It is short, because often only the leader is busy, and the next attempt goes to a follower."""
_BACKOFF_SECONDS_MAX = 120.0


class Turn:
    """The time of a node's next search; all times are monotonic seconds."""

    def __init__(self, rng: random.Random) -> None:
        """Begin without a turn."""
        self._rng = rng
        self._at: float | None = None
        self._was_busy = False

    def seconds_left(self, now: float, spread_seconds: float) -> float:
        """Return how long to wait; a turn is drawn once, however often the wait is interrupted."""
        if self._at is None:
            # Those come first who have not tried yet. If failed searches were repeated among
            # theirs, a manager that is behind would get twice as many, and never catch up.
            earliest = spread_seconds if self._was_busy else 0.0
            self._at = now + earliest + self._rng.uniform(0, spread_seconds)
        return max(self._at - now, 0.0)

    def failed(self, seconds: float) -> None:
        """Record that a search has found no leader in so many seconds."""
        self._at, self._was_busy = None, seconds > BUSY_SECONDS_MIN

    def reset(self) -> None:
        """Forget earlier searches: the node has a session, or has found another cause."""
        self._at, self._was_busy = None, False


class BusyBackoff:
    """The pause after attempts that a manager has accepted, but was too busy to answer.

    Turns assume a fixed rate. If the managers bear less, or the nodes do not know their number,
    these pauses double until the attempts of all nodes are few enough.
    """

    def __init__(self, rng: random.Random) -> None:
        """Start without a pause."""
        self._rng = rng
        self._seconds = 0.0
        self._until = float("-inf")

    def note_failure(self, began: float, now: float, spread_seconds: float | None) -> None:
        """Record a failed attempt; the spread is None if no manager has named it yet."""
        if now - began >= _STALLED_SECONDS_MIN:
            limit = _BACKOFF_SECONDS_MAX if spread_seconds is None else 2 * spread_seconds
            last = max(self._seconds, now - began) if self._seconds else 0
            self._seconds = grow_pause(last, _FIRST_BACKOFF_SECONDS, limit)
            self._until = now + add_jitter(self._seconds, self._rng, 0.75)

    def seconds_left(self, now: float) -> float:
        """Return how long to wait before the next attempt."""
        return max(self._until - now, 0.0)

    def reset(self) -> None:
        """Record that the node has a session."""
        self._seconds, self._until = 0.0, float("-inf")
