"""What the leader knows of the managers that host sessions, and how it spreads the nodes. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

import msgspec

from proto.ids import NodeID
from proto.sessions.spread import RETURNS_PER_SECOND, spread_seconds

SILENCE_SECONDS_MAX = 1.5
"""A host is silent after half the timeout of heartbeats, or after this time."""
RECOVERY_SECONDS = 1.0
"""How long a host that was silent may take to pass on the heartbeats that have waited."""
SETTLE_SECONDS, SETTLE_SPREAD_SHARE = 3.0, 0.5
"""A host gets other hosts' nodes only after this time and this share of the time over which nodes
spread their return. Meanwhile it registers its own again, and the new leader begins its work."""
MOVES_PER_SECOND = RETURNS_PER_SECOND // 2
ADVICE_SECONDS = 600.0
"""How often one node is advised to move; it may not reach that manager."""
IMBALANCE = 0.2
"""By which part a follower may have more than its share."""


class _Host(msgspec.Struct):
    since: float
    heard_at: float
    excused_until: float = float("-inf")
    is_behind: bool = False


class Hosts:
    """The managers with an uplink, and the nodes at each manager that are able to move."""

    def __init__(self, own_id: NodeID) -> None:
        """Start without any; `own_id` is the leader's."""
        self._own_id = own_id
        self._hosts: dict[NodeID, _Host] = {}
        self._nodes: dict[NodeID, dict[NodeID, None]] = {}
        self._advised_at: dict[NodeID, float] = {}

    def __contains__(self, host_id: NodeID) -> bool:
        return host_id in self._hosts

    def heard(self, host_id: NodeID, now: float, timeout: float, *, is_behind: bool) -> None:
        """Record a batch from a host; `timeout` is that of heartbeats."""
        host = self._hosts.setdefault(host_id, _Host(now, now))
        if _is_silent(host, now, timeout):
            host.excused_until = now + RECOVERY_SECONDS
        host.heard_at, host.is_behind = now, is_behind

    def lost(self, host_id: NodeID, now: float) -> float:
        """Forget a host whose uplink has ended; return when it was last heard."""
        host = self._hosts.pop(host_id, None)
        return now if host is None else host.heard_at

    def is_excused(self, host_id: NodeID, now: float, timeout: float) -> bool:
        """Tell whether missing heartbeats of a host's nodes may be the fault of that host."""
        host = self._hosts.get(host_id)
        return host is not None and (now < host.excused_until or _is_silent(host, now, timeout))

    def add(self, host_id: NodeID, node_id: NodeID) -> None:
        """Count a node's session; `host_id` is "" for a direct one."""
        self._nodes.setdefault(host_id or self._own_id, {})[node_id] = None

    def remove(self, host_id: NodeID, node_id: NodeID) -> None:
        """Count a node's session no more, if it was counted."""
        self._nodes.get(host_id or self._own_id, {}).pop(node_id, None)

    def least_loaded(self, node_count: int, now: float, timeout: float) -> NodeID | None:
        """Return the follower to which the leader sends a node; None if it takes it itself."""
        loads = self._loads(node_count, now, timeout)
        return min(loads, key=loads.__getitem__, default=None)

    def moves(self, node_count: int, now: float, timeout: float) -> dict[NodeID, NodeID]:
        """Return the nodes to advise in this second, each with the follower that it should use."""
        loads = self._loads(node_count, now, timeout)
        settled = now - SETTLE_SECONDS - SETTLE_SPREAD_SHARE * spread_seconds(node_count)
        loads = {i: n for i, n in loads.items() if self._hosts[i].since <= settled}
        if not loads:
            return {}
        moves: dict[NodeID, NodeID] = {}
        for source, surplus in self._surpluses(loads).items():
            movable = (
                node_id
                for node_id in self._nodes.get(source, ())
                if now - self._advised_at.get(node_id, now - ADVICE_SECONDS) >= ADVICE_SECONDS
            )
            for node_id in islice(movable, min(surplus, MOVES_PER_SECOND - len(moves))):
                target = min(loads, key=loads.__getitem__)
                if node_id != target != source:
                    loads[target] += 1
                    moves[node_id], self._advised_at[node_id] = target, now
        return moves

    def forget(self, node_id: NodeID) -> None:
        """Forget a node that was removed from the cluster."""
        self._advised_at.pop(node_id, None)

    def _surpluses(self, loads: Mapping[NodeID, int]) -> dict[NodeID, int]:
        """Return how many nodes each manager should give away: the leader all."""
        own = len(self._nodes.get(self._own_id, ()))
        limit = int((own + sum(loads.values())) / len(loads) * (1 + IMBALANCE)) + 1
        return {self._own_id: own} | {i: load - limit for i, load in loads.items() if load > limit}

    def _loads(self, node_count: int, now: float, timeout: float) -> dict[NodeID, int]:
        """Count the sessions of the followers that can take more; none in a small cluster."""
        return {
            host_id: len(self._nodes.get(host_id, ()))
            for host_id, host in sorted(self._hosts.items())
            if spread_seconds(node_count)
            and host_id != self._own_id
            and not (host.is_behind or _is_silent(host, now, timeout))
        }


def _is_silent(host: _Host, now: float, timeout: float) -> bool:
    return now - host.heard_at > min(timeout / 2, SILENCE_SECONDS_MAX)
