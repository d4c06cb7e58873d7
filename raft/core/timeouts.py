"""A member's election timeout, which grows with the delays that the group observes.

It has three parts. `CoreConfig.election_ticks` is the fixed minimum, and the only part that leases
rely on. An operator may set a longer base. On top of that comes extra time after delays, by the
rule of `proto.sessions.delays`, with the fixed minimum taken as one second.

A member observes its own pauses, and gaps in the messages of a peer that has not restarted. Answers
to heartbeats carry a follower's own observations to the leader, and heartbeats carry the largest
one to all followers. A follower never sends back what it was told, so a delay is forgotten in time.
"""

from __future__ import annotations

from proto.sessions.delays import RecentDelays, extra_seconds
from raft.core.config import CoreConfig

DELAY_TIMEOUTS_MIN = 0.7
"""Shorter delays are ignored, so that a quiet group keeps its base timeout."""

DELAY_TIMEOUTS_MAX = 10
"""A longer silence is an outage, which no timeout should wait for."""

TOLD_TIMEOUTS = 20
"""How long a delay counts that a peer has named and not repeated: longer than any fail-over."""


class ElectionTimeout:
    """The timeout of one member; all times are ticks of its clock.

    Attributes:
        base: the timeout of a quiet group.
        extra: what observed delays add to it.
        own_delay: the largest recent delay that this member has observed itself.
        delay: the same, or a larger one that a peer has named.
    """

    def __init__(self, config: CoreConfig) -> None:
        """Begin with the fixed minimum."""
        self._least = self.base = config.election_ticks
        self._extra_max = config.extra_ticks_max
        self._own = RecentDelays()
        self._told = self._told_until = 0
        self.extra = self.own_delay = self.delay = 0

    @property
    def ticks(self) -> int:
        """The whole timeout."""
        return self.base + self.extra

    def set_base(self, ticks: int) -> None:
        """Set the timeout of a quiet group; it is never below the fixed minimum."""
        self.base = max(ticks, self._least)

    def observed(self, ticks: int, clock: int) -> None:
        """Record a pause of this member, or a gap in the messages of a peer."""
        timeouts = ticks / self._least
        if self._extra_max and DELAY_TIMEOUTS_MIN <= timeouts <= DELAY_TIMEOUTS_MAX:
            self._own.note(timeouts, clock / self._least)
            self._compute(clock)

    def told(self, ticks: int, clock: int) -> None:
        """Record the delay that a peer has named."""
        if self._extra_max and ticks > 0 and ticks >= self._told:
            self._told = min(ticks, DELAY_TIMEOUTS_MAX * self._least)
            self._told_until = clock + TOLD_TIMEOUTS * self._least
            self._compute(clock)

    def tick(self, clock: int) -> None:
        """Let delays fade."""
        if self.delay:
            if clock >= self._told_until:
                self._told = 0
            self._compute(clock)

    def _compute(self, clock: int) -> None:
        least = self._least
        self.own_delay = round(self._own.largest(clock / least) * least)
        self.delay = max(self.own_delay, self._told)
        self.extra = round(extra_seconds(self.delay / least, self._extra_max / least) * least)
