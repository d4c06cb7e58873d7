"""Decides which peers a node pings, and which of them it cannot reach. Pure.

Usually the leader says which nodes get traffic. A node judges for itself only the peers that the
leader holds during an outage, and all peers while it has lost the leader. A firewall may drop
pings, so in the second case only the silence of a peer counts that has answered shortly before.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from proto.ids import NodeID
from proto.networking.networks import OverlayPeer

ROUND_SECONDS = 0.3
MISSES_MAX = 3
"""A peer is unreachable after so many rounds without an answer."""
SURVEY_SECONDS = 60.0
"""How often a node finds out which peers answer pings at all."""
PEERS_MAX = 256
"""How many peers a node pings."""

_TRUSTED_SECONDS = 3 * SURVEY_SECONDS


class Reachability:
    """The answers of the peers.

    Attributes:
        is_in_doubt: whether any peer is being judged, so that the next round follows at once.
    """

    def __init__(self, own_id: NodeID) -> None:
        """Begin without any."""
        self.is_in_doubt = False
        self._own_id = own_id
        self._answered_at: dict[NodeID, float] = {}
        self._asked_at: dict[NodeID, float] = {}
        self._misses: dict[NodeID, int] = {}

    def choose_peers(
        self, peers: Mapping[NodeID, OverlayPeer], now: float, *, has_leader: bool
    ) -> list[OverlayPeer]:
        """Return the peers to ping in the next round."""
        others = [p for p in peers.values() if p.node_id != self._own_id and not p.is_down]
        self._asked_at = {
            node_id: at
            for node_id, at in self._asked_at.items()
            if node_id in peers and now - at < SURVEY_SECONDS
        }
        self._answered_at = {
            node_id: at
            for node_id, at in self._answered_at.items()
            if node_id in peers and (not has_leader or now - at < _TRUSTED_SECONDS)
        }
        doubted = [
            peer
            for peer in others
            if peer.is_held or (not has_leader and peer.node_id in self._answered_at)
        ]
        self._misses = {peer.node_id: self._misses.get(peer.node_id, 0) for peer in doubted}
        self.is_in_doubt = bool(doubted)
        if doubted or len(others) > PEERS_MAX:
            return doubted[:PEERS_MAX]
        due = [peer for peer in others if peer.node_id not in self._asked_at]
        self._asked_at |= {peer.node_id: now for peer in due}
        return due

    def presume_unreachable(self, node_ids: Collection[NodeID]) -> None:
        """Count peers as unreachable until they answer."""
        self._misses |= dict.fromkeys(node_ids, MISSES_MAX)

    def record_round(self, answered: Collection[NodeID], now: float) -> frozenset[NodeID]:
        """Record who has answered, and return the unreachable peers."""
        self._answered_at |= dict.fromkeys(answered, now)
        self._misses = {n: 0 if n in answered else count + 1 for n, count in self._misses.items()}
        return frozenset(n for n, count in self._misses.items() if count >= MISSES_MAX)
