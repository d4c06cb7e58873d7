"""How often a node pings its manager, and how long it waits for the answer. Pure.

Pings are only needed for a manager whose process is stopped while its kernel goes on: TCP notices
a dead host or a cut link by the next heartbeat. In a large cluster frequent pings would be most of
a manager's packets, and one short pause would break thousands of connections. The leader waits for
twice the time over which nodes spread their return, so half of that is left for noticing.

These are settings of a connection, and only a manager can tell how large the cluster is. A daemon
that has just started assumes a large one, since a small one can afford a second handshake.
"""

from __future__ import annotations

ASSUMED_SPREAD_SECONDS = 20.0
"""That of about 2,000 nodes."""

_PAUSE_SECONDS_MAX = 15.0


def choose_silence_seconds(spread_seconds: float, least: float) -> float:
    """Return after how much silence the manager gets a ping."""
    return max(least, spread_seconds / 2)


def choose_pause_seconds(spread_seconds: float) -> float:
    """Return how much longer than an acknowledgement by TCP the answer to a ping may take."""
    return min(spread_seconds / 2, _PAUSE_SECONDS_MAX)


def is_too_slow(assumed_seconds: float, spread_seconds: float) -> bool:
    """Tell whether a connection made for the assumed spread notices a stopped manager too late."""
    return assumed_seconds > 2 * spread_seconds
