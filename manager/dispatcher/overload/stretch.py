"""Lengthens the heartbeat period while managers are behind, and shortens it afterwards. Pure.

The *stretch* is the factor on the configured period. It is not stored, since an overloaded leader
may be unable to write. A node learns of a change after its next heartbeat, which spreads the
messages. So each session has a stretch of its own, and its timeout follows that one.
"""

from __future__ import annotations

from collections import deque

from nodeport.access.rate_limit import Allowance, Rate
from proto.ids import NodeID
from proto.sessions.spread import spread_seconds
from proto.system.backoff import grow_pause

_WINDOW_SECONDS, _DELAYS_OVERLOADED = 10.0, 4
"""Delays in so many different seconds of the window double the period. One pause does not."""
_CALM_SECONDS, _CALM_SECONDS_MAX = 10.0, 320.0
"""The time without repeated delays that halves the period. It doubles whenever that was too soon,
so that a cluster which is too large for its configured period rarely tries it."""
_STRETCH_MAX, _PERIOD_SECONDS_MAX = 8, 20.0
_MODEST_STRETCH = 2
"""The limit in a small cluster, whose heartbeats cost little. Also at a host of version 0.2, which
closes sessions that were silent for three configured periods when it opens an uplink."""
_CHANGES_RATE = Rate(burst=50, per_second=250)
_ALL_NODES = NodeID("")


class SessionStretch:
    """The stretch of one session.

    Attributes:
        factor: the one that the node was told last.
        limit: the largest that the session's host supports.
    """

    def __init__(self, *, has_old_host: bool = False) -> None:
        """Start with the configured period."""
        self.factor = self._former = 1
        self.limit = _MODEST_STRETCH if has_old_host else _STRETCH_MAX
        self._former_until = float("-inf")

    def set_factor(self, factor: int, now: float, timeout: float) -> None:
        """Change it. The former one counts for half its timeout, as the message may be late."""
        self._former = self.find_longest(now)
        self._former_until = max(self._former_until, now + self.factor * timeout / 2)
        self.factor = min(factor, self.limit)

    def find_longest(self, now: float) -> int:
        """Return the largest factor that the node may be using."""
        return max(self.factor, self._former) if now < self._former_until else self.factor


class Stretch:
    """The stretch that the leader wants; times are monotonic seconds.

    Attributes:
        factor: 1 unless managers are, or just were, overloaded.
    """

    def __init__(self, now: float) -> None:
        """Start a leadership with the configured period."""
        self.factor = 1
        self._delays: deque[float] = deque(maxlen=_DELAYS_OVERLOADED)
        self._calm_since, self._calm_seconds = now, _CALM_SECONDS
        self._lengthened_at = self._shortened_at = float("-inf")
        self._changes = Allowance(_CHANGES_RATE)

    def note_delay(self, now: float) -> None:
        """Record that a manager was late."""
        gap = now - self._delays[-1] if self._delays else float("inf")
        if gap >= 1.0:
            self._delays.append(now)
            if gap <= _WINDOW_SECONDS / 2:
                self._calm_since = now

    def start_session(self, session: SessionStretch, kept: int, now: float, timeout: float) -> None:
        """Set a new session's factor; a new leader takes over the one that it has `kept`."""
        if kept > self.factor and now - self._shortened_at > _CALM_SECONDS_MAX:
            self.factor, self._calm_since = min(kept, _STRETCH_MAX), now
        session.factor = max(kept, 1)
        session.set_factor(self.factor, now, timeout)

    def review(self, now: float, *, period: float, nodes: int) -> None:
        """Double or halve the factor if that is due; `period` is the configured one."""
        limit = _STRETCH_MAX if spread_seconds(nodes) else min(nodes, _MODEST_STRETCH)
        limit = max(min(limit, int(_PERIOD_SECONDS_MAX / period)), 1)
        # Delays count only when the nodes have had the time to learn of the last change.
        since = max(now - _WINDOW_SECONDS, self._lengthened_at + period * self.factor / 2)
        if self.factor < limit and sum(at > since for at in self._delays) == _DELAYS_OVERLOADED:
            if self._shortened_at > self._lengthened_at:
                is_relapse = now - self._shortened_at < 2 * (_WINDOW_SECONDS + period * self.factor)
                longer = grow_pause(self._calm_seconds, _CALM_SECONDS, _CALM_SECONDS_MAX)
                self._calm_seconds = longer if is_relapse else _CALM_SECONDS
            self.factor *= 2
            self._lengthened_at = self._calm_since = now
        elif self.factor > 1 and now - self._calm_since >= self._calm_seconds:
            self.factor //= 2
            self._shortened_at = self._calm_since = now
        self.factor = min(self.factor, limit)

    def update_session(self, session: SessionStretch, now: float, timeout: float) -> bool:
        """Give a session the present factor, at a limited rate; return whether it has changed."""
        if session.factor == min(self.factor, session.limit) or self._changes.take(_ALL_NODES, now):
            return False
        session.set_factor(self.factor, now, timeout)
        return True
