"""Gives each standalone container a resolver that knows all its networks.

A container has one resolver, at 127.0.0.11. That is the node's own, unless the container is on a
network of the swarm: then it is the swarm's, which is also told the names on the container's local
networks. The node's own resolver does not depend on the swarm, and takes over when the node leaves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import override

import msgspec
import structlog

from proto.errors import SwarmError
from proto.ids import ContainerID, NetworkID
from proto.networking.networks import NetworkUpdate
from resolver.api import Asker, Resolver

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Copy = Callable[[], NetworkUpdate | None]
MakeResolver = Callable[[Copy], Resolver]

_NOTHING = NetworkUpdate(version=0, is_complete=True)


class _Guest(msgspec.Struct, frozen=True):
    """A container on networks of the swarm; `asker.is_internal` holds for its other networks."""

    asker: Asker
    cluster_networks: frozenset[NetworkID]


class ContainerDns:
    """The resolvers of the node's standalone containers."""

    def __init__(self, make_resolver: MakeResolver) -> None:
        """Begin without names; `make_resolver` creates the node's own resolver."""
        self._names: NetworkUpdate | None = None
        self._own = make_resolver(lambda: self._names)
        self._lock = asyncio.Lock()
        self._is_started = False
        self._on_own: set[ContainerID] = set()
        self._guests: dict[ContainerID, _Guest] = {}
        self._cluster: _ClusterResolver | None = None

    def for_cluster(self, make_resolver: MakeResolver) -> MakeResolver:
        """Wrap the function that creates the swarm's resolver."""

        def make(copy: Copy) -> Resolver:
            self._cluster = _ClusterResolver(make_resolver, copy, self._guests, self._take_back)
            self._cluster.local = self._names or _NOTHING
            return self._cluster

        return make

    async def start(self, live: frozenset[ContainerID]) -> None:
        """Find the process of an earlier daemon, which goes on answering `live`; idempotent."""
        if not self._is_started:
            await self._own.start(live)
            self._is_started, self._on_own = True, set(live)

    async def follow(self, names: NetworkUpdate) -> None:
        """Resolve exactly the names of a complete description of the node's networks."""
        async with self._lock:
            change = names if self._names is None else difference(self._names, names)
            self._names = names
            if change is not None:
                await self._own.update(change)
        if self._cluster is not None:
            self._cluster.local = self._names
            await self._cluster.share()

    async def attach(self, asker: Asker, cluster_networks: Collection[NetworkID] = ()) -> None:
        """Answer a container, or change how it is answered.

        Args:
            asker: the container; `is_internal` is said of its local networks alone.
            cluster_networks: which of its networks are the swarm's.

        Raises:
            RuntimeFailedError: the resolver cannot be started, or the kernel refused.
        """
        container_id = asker.container_id
        if not cluster_networks:
            await self._leave_cluster(container_id)
            self._on_own.add(container_id)
            await self._own.attach(asker)
            return
        await self._leave_own(container_id)
        self._guests[container_id] = _Guest(asker, frozenset(cluster_networks))
        if self._cluster is not None:
            await self._cluster.admit(container_id)

    async def detach(self, container_id: ContainerID) -> None:
        """Stop answering a container; idempotent."""
        await self._leave_own(container_id)
        await self._leave_cluster(container_id)

    async def close(self) -> None:
        """Disconnect from the node's own resolver, which goes on answering."""
        await self._own.close()
        self._is_started = False

    async def _leave_own(self, container_id: ContainerID) -> None:
        if container_id in self._on_own:
            await self._own.detach(container_id)
            self._on_own.discard(container_id)

    async def _leave_cluster(self, container_id: ContainerID) -> None:
        if self._guests.pop(container_id, None) is not None and self._cluster is not None:
            await self._cluster.detach(container_id)

    async def _take_back(self) -> None:
        """Answer the containers of the swarm's resolver, which has ended."""
        self._cluster = None
        for container_id, guest in list(self._guests.items()):
            local = tuple(key for key in guest.asker.networks if key not in guest.cluster_networks)
            try:
                await self.attach(msgspec.structs.replace(guest.asker, networks=local))
            except SwarmError as error:
                log.warning(
                    "container_not_answered", container_id=container_id, reason=error.message
                )


class _ClusterResolver(Resolver):
    """The swarm's resolver, which also knows the local networks of its standalone containers.

    Attributes:
        local: all names on the node's own networks.
    """

    def __init__(
        self,
        make_resolver: MakeResolver,
        copy: Copy,
        guests: dict[ContainerID, _Guest],
        ended: Callable[[], Awaitable[None]],
    ) -> None:
        self.local = _NOTHING
        self._guests = guests
        self._ended = ended
        self._resolver = make_resolver(lambda: (known := copy()) and self._with_shared(known))
        self._lock = asyncio.Lock()
        self._shared = _NOTHING
        # Whether each network of the swarm that this node knows is internal.
        self._is_internal: dict[NetworkID, bool] = {}
        # Containers that wait for the managers' update with their networks.
        self._waiting = set(guests)

    async def share(self) -> None:
        """Tell the resolver the names on the local networks of its containers."""
        if not self._guests and not self._shared.networks:
            return
        async with self._lock:
            used = {key for guest in self._guests.values() for key in guest.asker.networks}
            shared = NetworkUpdate(
                version=0,
                networks=tuple(item for item in self.local.networks if item.id in used),
                endpoints=tuple(item for item in self.local.endpoints if item.network_id in used),
            )
            change, self._shared = difference(self._shared, shared), shared
            if change is not None:
                await self._resolver.update(change)

    async def admit(self, container_id: ContainerID) -> None:
        """Answer a standalone container, as soon as its networks are known."""
        guest = self._guests.get(container_id)
        if guest is not None and not guest.cluster_networks <= self._is_internal.keys():
            self._waiting.add(container_id)
            return
        self._waiting.discard(container_id)
        if guest is not None:
            await self.share()
            flags = (self._is_internal.get(key, False) for key in guest.cluster_networks)
            is_internal = guest.asker.is_internal and all(flags)
            await self._resolver.attach(
                msgspec.structs.replace(guest.asker, is_internal=is_internal)
            )

    def _with_shared(self, update: NetworkUpdate) -> NetworkUpdate:
        return msgspec.structs.replace(
            update,
            networks=(*update.networks, *self._shared.networks),
            endpoints=(*update.endpoints, *self._shared.endpoints),
        )

    @override
    async def start(self, live: frozenset[ContainerID]) -> None:
        await self._resolver.start(live)

    @override
    async def update(self, update: NetworkUpdate) -> None:
        await self.share()
        async with self._lock:
            await self._resolver.update(self._with_shared(update) if update.is_complete else update)
        if update.is_complete:
            self._is_internal.clear()
        for network_id in update.removed_networks:
            self._is_internal.pop(network_id, None)
        self._is_internal |= {network.id: network.is_internal for network in update.networks}
        for container_id in sorted(self._waiting):
            try:
                await self.admit(container_id)
            except SwarmError as error:
                log.warning(
                    "container_not_answered", container_id=container_id, reason=error.message
                )

    @override
    async def attach(self, asker: Asker) -> None:
        await self._resolver.attach(asker)

    @override
    async def detach(self, container_id: ContainerID) -> None:
        await self._resolver.detach(container_id)

    @override
    async def counts(self) -> tuple[int, int]:
        return await self._resolver.counts()

    @override
    async def close(self) -> None:
        self._is_internal.clear()
        await self._resolver.close()

    @override
    async def destroy(self) -> None:
        await self._resolver.destroy()
        await self._ended()


def difference(old: NetworkUpdate, new: NetworkUpdate) -> NetworkUpdate | None:
    """Return the update from one complete set of names to another; None if they are the same."""
    networks = {network.id: network for network in old.networks}
    endpoints = {(item.network_id, item.id): item for item in old.endpoints}
    change = NetworkUpdate(
        version=new.version,
        networks=tuple(item for item in new.networks if networks.pop(item.id, None) != item),
        endpoints=tuple(
            item
            for item in new.endpoints
            if endpoints.pop((item.network_id, item.id), None) != item
        ),
        removed_networks=tuple(networks),
        removed_endpoints=tuple(endpoints),
    )
    return None if change == NetworkUpdate(version=new.version) else change
