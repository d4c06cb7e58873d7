"""Leaves out of a complete update of networks what a reconnecting node has. Pure.

`proto.networking.networkchanges` has the method, and the node's end.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

import msgspec

from proto.networking.networkchanges import (
    PEERS,
    PORTS,
    WEIGHTS,
    Buckets,
    Item,
    unweighted,
    weights_of,
)
from proto.networking.networks import Endpoint, NetworkUpdate, ServiceAddress, Shortening


class BucketCache:
    """The buckets of each part, until that changes: many nodes reconnect at the same time."""

    def __init__(self) -> None:
        """Start empty."""
        self._parts: dict[str, tuple[Hashable, Buckets]] = {}

    def forget(self, name: str) -> None:
        """Drop the buckets of a network that is gone."""
        self._parts.pop(name, None)

    def shortened(
        self, update: NetworkUpdate, digests: Mapping[str, bytes], stamps: Mapping[str, Hashable]
    ) -> NetworkUpdate:
        """Return a complete update without the buckets that have the node's digests.

        Args:
            update: a complete update.
            digests: the node's, by part.
            stamps: for each part of the update, a value that changes whenever that does.
        """
        kept: dict[str, int] = {}

        def missing(name: str, items: Callable[[], Iterable[Item]]) -> list[Any]:
            if name not in digests:
                return list(items())
            stamp, buckets = self._parts.get(name, (None, None))
            if buckets is None or stamp != stamps[name]:
                buckets = Buckets(items())
                self._parts[name] = (stamps[name], buckets)
            kept[name], others = buckets.beyond(digests[name])
            return others

        contents: dict[str, list[Item]] = {network.id: [] for network in update.networks}
        entries: tuple[Endpoint | ServiceAddress, ...] = (*update.endpoints, *update.services)
        for entry in entries:
            contents[entry.network_id].append(entry)
        sent = [item for name, items in contents.items() for item in missing(name, items.copy)]
        peers = missing(PEERS, lambda: update.peers)
        ports = missing(PORTS, lambda: unweighted(update.ports))
        weights = missing(WEIGHTS, lambda: weights_of(update.ports))
        return msgspec.structs.replace(
            update,
            endpoints=tuple(item for item in sent if isinstance(item, Endpoint)),
            services=tuple(item for item in sent if isinstance(item, ServiceAddress)),
            peers=tuple(peers),
            ports=tuple(ports),
            shortening=Shortening(weights=tuple(weights), kept=kept),
        )
