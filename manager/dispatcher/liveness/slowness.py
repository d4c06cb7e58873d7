"""Observes how late heartbeats are, and decides how much longer a silent node keeps its tasks.

Pure. A node gets extra time for its own recent delays and for the leader's, which delay every
heartbeat. If several nodes are slow, they probably share the cause, and all nodes get it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from nodeport.access.rate_limit import Allowance, Rate
from proto.ids import NodeID
from proto.objects import Node
from proto.sessions.delays import MEMORY_SECONDS, RecentDelays, extra_seconds, faded

DELAY_SECONDS_MIN = 1.0
"""Shorter delays are ignored, so that a quiet cluster keeps its fixed timeout."""

DELAY_SECONDS_MAX = 15.0
"""A longer silence is an outage, which no timeout should wait for."""

EXTRA_SECONDS_MAX = 12.0
"""The ceiling. With the default 3 s that makes 15 s, which is Docker Swarm's fixed timeout."""

SHARED_NODES_MIN, SHARED_PART = 2, 0.1
"""So many nodes, and this part of all nodes, have to be slow before the others get extra time."""

STORED_AGE_SECONDS_MAX = 60.0
STORED_RATE = Rate(burst=20, per_second=2)
"""How often delays are stored. An overloaded leader sees many, and must not add to its load."""

_CLUSTER = NodeID("")


class Slowness:
    """The recent delays of all nodes during one leadership."""

    def __init__(self, nodes: Iterable[Node], now: float, wall: float) -> None:
        """Begin with the delays that earlier leaders have stored."""
        self._delays: dict[NodeID, RecentDelays] = {}
        self._writes = Allowance(STORED_RATE)
        for node in nodes:
            if node.delay is not None and (age := max(wall - node.delay.at, 0.0)) < MEMORY_SECONDS:
                self._of(node.id).note(node.delay.seconds, now - age)

    def note(self, node: Node, seconds: float, now: float, wall: float) -> bool:
        """Record that a node was late; return whether that is to be stored in its row."""
        if not DELAY_SECONDS_MIN <= seconds <= DELAY_SECONDS_MAX:
            return False
        self._of(node.id).note(seconds, now)
        if node.delay is not None:
            age = abs(wall - node.delay.at)
            if seconds <= faded(node.delay.seconds, age) and age < STORED_AGE_SECONDS_MAX:
                return False
        return not self._writes.take(_CLUSTER, now)

    def extra_time(self, now: float, *, leader: NodeID, nodes: int) -> Callable[[NodeID], float]:
        """Return the function that gives each node's extra time now, in a cluster of `nodes`."""
        largest = {node_id: delays.largest(now) for node_id, delays in self._delays.items()}
        self._delays = {node_id: self._delays[node_id] for node_id in largest if largest[node_id]}
        is_shared = len(self._delays) >= max(SHARED_NODES_MIN, SHARED_PART * nodes)
        common = max(largest.values()) if is_shared else largest.get(leader, 0.0)
        return lambda node_id: extra_for(max(common, largest.get(node_id, 0.0)))

    def _of(self, node_id: NodeID) -> RecentDelays:
        return self._delays.setdefault(node_id, RecentDelays())


def extra_for(delay_seconds: float) -> float:
    """Return the time that a silent node gets beyond the fixed timeout after such a delay."""
    return extra_seconds(delay_seconds, EXTRA_SECONDS_MAX)
