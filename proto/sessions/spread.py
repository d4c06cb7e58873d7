"""Over how long the nodes of a cluster spread their return after losing their manager. Pure.

Whatever a leader expects to hear from nodes has to allow for that time.
"""

from __future__ import annotations

RETURNS_PER_SECOND = 100
"""A handshake and a registration cost a manager 5 ms, so this is half of a core. The other half is
for the log and for those who are back. If more come than it can take, all wait until they time out,
and the leader is replaced for its silence."""

SPREAD_NODES_MIN = 32
EARLY_SECONDS_MAX = 8.0
"""A node whose manager answers no packet asks another within this time, even before its turn."""
EARLY_PER_SECOND = 20
"""How many of those a manager accepts. If more come, their manager has failed, so they can wait."""
_MOVE_SECONDS = 1.0


def spread_seconds(nodes: int) -> float:
    """Return the time over which so many nodes spread their attempts to reach a new leader.

    It grows in steps. Otherwise all nodes would have to be sent another time whenever a node joins.
    """
    if nodes <= SPREAD_NODES_MIN:
        return 0.0
    step = 1 << max(nodes.bit_length() - 3, 0)
    return float(-(-nodes // step) * step) / RETURNS_PER_SECOND


def return_seconds(nodes: int) -> float:
    """Return by when so many nodes have had their turn, and another if the managers were busy."""
    return 2 * spread_seconds(nodes)


def cut_seconds(nodes: int) -> float:
    """Return how much later than in a small cluster a node is back that is cut from its manager."""
    spread = spread_seconds(nodes)
    return spread and min(spread, EARLY_SECONDS_MAX) + _MOVE_SECONDS
