"""Shortens the updates of networks on the wire, and restores them on the node. Pure.

A published port has a weight for each node, and a change names only the weights that differ.

A node that reconnects already has most of what a complete update holds. Both ends divide each large
*part* of it (the peers, the ports, their weights, the contents of a network) into buckets by key.
The node sends a digest of each bucket, and gets only the buckets whose digests differ. This needs
no history on the manager, so it works with any manager.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from proto.ids import NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    MeshPort,
    NetworkUpdate,
    OverlayPeer,
    ServiceAddress,
    Shortening,
)

BUCKETS = 64
ITEMS_MIN = 64
"""A smaller part is sent whole, which costs hardly more than its digests."""
PEERS, PORTS, WEIGHTS = "peers", "ports", "weights"
"""The names of parts; that of a network's contents is its ID."""
_DIGEST_BYTES = 8

Weight = tuple[str, NodeID, int]
"""A service, a node, and how many tasks serve there."""
Item = OverlayPeer | MeshPort | Weight | Endpoint | ServiceAddress

_encoder = msgspec.msgpack.Encoder()
replace = msgspec.structs.replace


def _key_of(item: Item) -> str:
    if isinstance(item, tuple):
        return f"{item[0]}/{item[1]}"
    if isinstance(item, OverlayPeer):
        return item.node_id
    if isinstance(item, MeshPort):
        return f"{item.published_port}/{item.protocol}"
    return f"{type(item).__name__}/{item.id}"


def _bucket_of(key: str) -> int:
    return zlib.crc32(key.encode()) % BUCKETS


class Buckets:
    """The items of one part by bucket, with their digests in one string."""

    def __init__(self, items: Iterable[Item]) -> None:
        """Divide and hash the items."""
        self._items: list[list[Item]] = [[] for _ in range(BUCKETS)]
        keyed = {_key_of(item): item for item in items}
        for key in sorted(keyed):
            self._items[_bucket_of(key)].append(keyed[key])
        self.digests = b"".join(
            hashlib.blake2b(_encoder.encode(bucket), digest_size=_DIGEST_BYTES).digest()
            for bucket in self._items
        )

    def beyond(self, digests: bytes) -> tuple[int, list[Any]]:
        """Return the buckets that have these digests as a bit mask, and the items of the others."""
        kept = 0
        items: list[Item] = []
        for number, bucket in enumerate(self._items):
            place = slice(number * _DIGEST_BYTES, (number + 1) * _DIGEST_BYTES)
            if digests[place] == self.digests[place]:
                kept |= 1 << number
            else:
                items += bucket
        return kept, items


def weights_of(ports: Iterable[MeshPort]) -> list[Weight]:
    """Return the weights of the services that have these ports."""
    services = {port.service_id: port.weights for port in ports}
    return [(key, node, count) for key, weights in services.items() for node, count in weights]


def unweighted(ports: Iterable[MeshPort]) -> list[MeshPort]:
    """Return ports without their weights."""
    return [replace(port, weights=()) for port in ports]


class KnownNetworkState:
    """What a node was sent about networks, in this session or an earlier one."""

    def __init__(self) -> None:
        """Start without anything."""
        self._peers: dict[NodeID, OverlayPeer] = {}
        self._ports: dict[tuple[int, str], MeshPort] = {}
        self._contents: dict[NetworkID, dict[tuple[type, str], Endpoint | ServiceAddress]] = {}

    def digests(self) -> dict[str, bytes]:
        """Return what a registration says about the large parts."""
        parts = self._parts()
        return {
            name: Buckets(items).digests for name, items in parts.items() if len(items) >= ITEMS_MIN
        }

    def take(self, update: NetworkUpdate) -> NetworkUpdate:
        """Record an update, and return it as it was before it was shortened."""
        if update.shortening is not None:
            restore = self._with_kept if update.is_complete else self._with_weights
            update = replace(restore(update, update.shortening), shortening=None)
        if update.is_complete:
            self._peers, self._ports, self._contents = {}, {}, {}
        for network_id in update.removed_networks:
            self._contents.pop(network_id, None)
        for kind, keys in (
            (Endpoint, update.removed_endpoints),
            (ServiceAddress, update.removed_services),
        ):
            for network_id, item_id in keys:
                self._contents.get(network_id, {}).pop((kind, item_id), None)
        for node_id in update.removed_peers:
            self._peers.pop(node_id, None)
        for key in update.removed_ports:
            self._ports.pop(key, None)
        self._peers.update((peer.node_id, peer) for peer in update.peers)
        self._ports.update(((port.published_port, port.protocol), port) for port in update.ports)
        items: tuple[Endpoint | ServiceAddress, ...] = (*update.endpoints, *update.services)
        for item in items:
            self._contents.setdefault(item.network_id, {})[type(item), item.id] = item
        return update

    def _parts(self) -> dict[str, list[Any]]:
        return {
            PEERS: list(self._peers.values()),
            PORTS: unweighted(self._ports.values()),
            WEIGHTS: weights_of(self._ports.values()),
            **{network_id: list(items.values()) for network_id, items in self._contents.items()},
        }

    def _with_weights(self, update: NetworkUpdate, shortening: Shortening) -> NetworkUpdate:
        """Add the ports of which an update has only changed weights."""
        ports = [self._ports[key] for key in shortening.reweighted]
        weighted = _weighted(ports, (*weights_of(ports), *shortening.weights))
        return replace(update, ports=(*update.ports, *weighted))

    def _with_kept(self, update: NetworkUpdate, shortening: Shortening) -> NetworkUpdate:
        """Add the buckets that a complete update leaves out."""
        parts = self._parts()
        kept = {
            name: [item for item in parts[name] if mask >> _bucket_of(_key_of(item)) & 1]
            for name, mask in shortening.kept.items()
        }
        ports = (*update.ports, *kept.pop(PORTS, ()))
        weights = (*kept.pop(WEIGHTS, ()), *shortening.weights)
        peers = (*update.peers, *kept.pop(PEERS, ()))
        contents = [item for items in kept.values() for item in items]
        return replace(
            update,
            peers=peers,
            ports=_weighted(ports, weights),
            endpoints=(*update.endpoints, *(i for i in contents if isinstance(i, Endpoint))),
            services=(*update.services, *(i for i in contents if isinstance(i, ServiceAddress))),
        )


def _weighted(ports: Iterable[MeshPort], weights: Iterable[Weight]) -> tuple[MeshPort, ...]:
    """Give ports their weights; a later one replaces an earlier one, and 0 removes it."""
    counts: dict[str, dict[NodeID, int]] = {}
    for service_id, node_id, count in weights:
        counts.setdefault(service_id, {})[node_id] = count
    merged: Mapping[str, tuple[tuple[NodeID, int], ...]] = {
        service_id: tuple(sorted(pair for pair in nodes.items() if pair[1]))
        for service_id, nodes in counts.items()
    }
    return tuple(replace(port, weights=merged.get(port.service_id, ())) for port in ports)
