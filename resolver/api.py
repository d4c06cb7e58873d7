"""What the worker needs to know of the resolver: the interface, and the values that it takes."""

from __future__ import annotations

from typing import Protocol

import msgspec

from proto.ids import ContainerID, NetworkID
from proto.networking.networks import NetworkUpdate


class Asker(msgspec.Struct, frozen=True, kw_only=True):
    """A container whose DNS queries the resolver answers, and how it answers them.

    Attributes:
        netns_path: the file on which the container's network namespace is mounted. The
            loopback link in that namespace is up.
        networks: the networks that the container is on. If several of them know a name, the
            answer comes from the first of these.
        is_internal: whether all networks of the container are internal. The resolver then
            forwards none of its queries to other name servers.
        servers: addresses of the name servers that get the queries for names outside the cluster.
            If empty, the queries go to the name servers in the host's /etc/resolv.conf.
        search_domains: the search domains of the container. If empty, those of the host apply;
            a single "." stands for no search domain at all.
        links: names that only this container uses, each with the name that it stands for. They
            count before all others. The name `*` stands for a prefix: of the services with one
            alias, the one whose name is the prefix and that alias wins.
        has_own_servers: whether its user has chosen `servers`. They are then asked from the
            container's network namespace, also if its networks are internal.
    """

    container_id: ContainerID
    netns_path: str
    networks: tuple[NetworkID, ...] = ()
    is_internal: bool = False
    servers: tuple[str, ...] = ()
    search_domains: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    has_own_servers: bool = False


class Resolver(Protocol):
    """A DNS server that containers reach at 127.0.0.11.

    It learns the cluster's names from the managers alone.
    """

    async def start(self, live: frozenset[ContainerID]) -> None:
        """Find the resolver that an earlier daemon started, and detach containers not in `live`."""

    async def update(self, update: NetworkUpdate) -> None:
        """Change the copy of the cluster's names. On return, new answers follow the change."""

    async def attach(self, asker: Asker) -> None:
        """Begin to answer a container, or change how an attached one is answered. Idempotent."""

    async def detach(self, container_id: ContainerID) -> None:
        """Stop answering a container. Call this before you remove its namespace. Idempotent."""

    async def counts(self) -> tuple[int, int]:
        """Return how many queries came from containers, and how many of them were forwarded.

        Both begin at 0 with each process of the resolver.
        """

    async def close(self) -> None:
        """Disconnect from the resolver because the daemon ends. The resolver goes on answering."""

    async def destroy(self) -> None:
        """End the resolver because the node leaves the cluster."""
