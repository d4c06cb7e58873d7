"""The managers that a node knows, and the choice of the one to try next. Pure.

Each manager has a weight: an exponentially weighted moving average of how its calls went, in which
the newest observation counts half. A manager that answers is chosen often. One that does not answer
is chosen rarely, but never not at all, so that it is found again when it is back.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable, Mapping

from proto.ids import NodeID
from proto.sessions.managers import ManagerPeer

# Source: swarmkit remotes/remotes.go (default observation weight 10, smoothing 1/2).
WEIGHT_GOOD = 10.0
WEIGHT_BAD = 0.1
_SMOOTHING = 0.5
# The most managers that are remembered: no cluster has more.
REMOTES_MAX = 256


class Remotes:
    """The managers that a node knows, with their weights; never empty again once it has one."""

    def __init__(self, peers: Iterable[ManagerPeer] = ()) -> None:
        """Begin with these managers."""
        self._peers: dict[str, ManagerPeer] = {}
        self._weights: dict[str, float] = {}
        self.add(peers)

    def add(self, peers: Iterable[ManagerPeer]) -> None:
        """Add managers; if a manager is known by another address, the new address replaces it."""
        for peer in peers:
            if not peer.address:
                continue
            if peer.node_id:
                for known in list(self._peers.values()):
                    if known.node_id == peer.node_id and known.address != peer.address:
                        self._forget(known.address)
            if peer.address not in self._peers and len(self._peers) >= REMOTES_MAX:
                self._forget(min(self._weights, key=lambda address: self._weights[address]))
            older = self._peers.get(peer.address)
            if older is None or peer.node_id or not older.node_id:
                self._peers[peer.address] = peer
            self._weights.setdefault(peer.address, float(max(peer.weight, 1)))

    def replace(self, peers: Collection[ManagerPeer]) -> None:
        """Replace all managers by these; managers that stay keep their weights.

        An empty list is ignored: the sender of such a list is a manager itself, so it must be
            wrong.
        """
        addresses = {peer.address for peer in peers if peer.address}
        if not addresses:
            return
        for address in list(self._peers):
            if address not in addresses:
                self._forget(address)
        self.add(peers)

    def observe(self, address: str, *, is_good: bool) -> None:
        """Record whether a call of a manager went well; an unknown address is ignored."""
        if address in self._weights:
            seen = WEIGHT_GOOD if is_good else WEIGHT_BAD
            old = self._weights[address]
            self._weights[address] = _SMOOTHING * seen + (1 - _SMOOTHING) * old

    def choose(self, rng: random.Random, *, tried: Collection[str] = ()) -> ManagerPeer | None:
        """Choose a manager at random by weight, without those in `tried`; None if none is left."""
        left = [peer for address, peer in self._peers.items() if address not in tried]
        if not left:
            return None
        weights = [self._weights[peer.address] for peer in left]
        return rng.choices(left, weights)[0]

    def find(self, address: str) -> ManagerPeer:
        """Return the manager at an address; for an unknown address, one without a node ID."""
        return self._peers.get(address) or ManagerPeer(NodeID(""), address)

    def peers(self) -> tuple[ManagerPeer, ...]:
        """Return all managers in the order in which they were added."""
        return tuple(self._peers.values())

    def weights(self) -> Mapping[str, float]:
        """Return the weight of each manager, by its address."""
        return dict(self._weights)

    def _forget(self, address: str) -> None:
        del self._peers[address]
        del self._weights[address]
