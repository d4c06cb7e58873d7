"""Whether a host is in touch with the leader, and has its state. Pure."""

from __future__ import annotations

from collections import deque

from proto.sessions.spread import return_seconds, spread_seconds

PING_SECONDS_MAX = 0.5
ADRIFT_SECONDS = 2.0
"""A host that has not had the leader's state of this long ago is sent no further nodes."""
ADVICE_SPREAD_SHARE = 0.25
"""It rejects nodes, and advises its own to move, after that time and this share of their spread.
Advising thousands of nodes, and withdrawing it, would put a busy host further behind."""
GIVE_UP_SECONDS = 10.0
"""After this time, and the time that the nodes need to move, it closes its sessions."""
_PROGRESS_MAX = 64


def ping_seconds(timeout_seconds: float) -> float:
    """Return how often a host sends a batch, given the timeout of heartbeats."""
    return min(timeout_seconds / 6, PING_SECONDS_MAX)


class Standing:
    """The leader's recent versions, and how old the newest one is that this host has reached."""

    def __init__(self) -> None:
        """Start out of touch."""
        self._progress: deque[tuple[float, int]] = deque(maxlen=_PROGRESS_MAX)
        self._current_at = float("-inf")

    def heard(self, leader_version: int, now: float) -> None:
        """Record the leader's version."""
        self._progress.append((now, leader_version))

    def is_current(self, own_version: int, now: float) -> bool:
        """Tell whether the host can serve nodes."""
        while self._progress and self._progress[0][1] <= own_version:
            self._current_at = self._progress.popleft()[0]
        return now - self._current_at < ADRIFT_SECONDS

    def is_adrift(self, own_version: int, node_count: int, now: float) -> bool:
        """Tell whether the host advises its nodes to move."""
        seconds = ADRIFT_SECONDS + ADVICE_SPREAD_SHARE * spread_seconds(node_count)
        return not self.is_current(own_version, now) and now - self._current_at >= seconds

    def is_hopeless(self, node_count: int, now: float) -> bool:
        """Tell whether it has not been current for so long that it closes its sessions."""
        return now - self._current_at > GIVE_UP_SECONDS + return_seconds(node_count)
