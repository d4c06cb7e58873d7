"""Collects the published ports of standalone containers into the tables of the node's bridges."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any

import msgspec

from overlay.api import PublishedPort
from proto.ids import ContainerID
from proto.objects import NodePort


class Backends(msgspec.Struct, frozen=True):
    """The addresses to which a container's ports lead.

    Without `address6`, IPv6 clients reach the address that is derived from the IPv4 address.
    """

    address: str
    address6: str = ""


def published(ports: Iterable[NodePort], backends: Backends) -> tuple[PublishedPort, ...]:
    """Describe the ports of one container."""
    ipv4 = (backends.address,) if backends.address else ()
    ipv6 = (backends.address6,) if backends.address6 else ()
    return tuple(
        PublishedPort(
            published_port=port.published_port,
            protocol=port.protocol,
            target_port=port.target_port,
            backends=ipv4,
            backends6=ipv6,
            address=port.address,
        )
        for port in ports
    )


class PortTable:
    """The published ports behind one bridge, by container."""

    def __init__(
        self, publish: Callable[[tuple[PublishedPort, ...]], Coroutine[Any, Any, None]]
    ) -> None:
        self._publish = publish
        self._lock = asyncio.Lock()
        self._ports: dict[ContainerID, tuple[PublishedPort, ...]] = {}

    async def replace(self, ports: Mapping[ContainerID, tuple[PublishedPort, ...]]) -> None:
        """Publish the ports of all containers."""
        self._ports = {one: found for one, found in ports.items() if found}
        await self._publish(self._all())

    async def change(self, container_id: ContainerID, ports: tuple[PublishedPort, ...]) -> None:
        """Publish exactly these ports of one container; if that fails, nothing has changed."""
        async with self._lock:
            former = self._ports.get(container_id, ())
            if ports == former:
                return
            self._set(container_id, ports)
            try:
                await self._publish(self._all())
            except BaseException:
                self._set(container_id, former)
                raise

    def __contains__(self, container_id: object) -> bool:
        """Whether ports of a container are published, or are just being withdrawn."""
        return container_id in self._ports

    def _set(self, container_id: ContainerID, ports: tuple[PublishedPort, ...]) -> None:
        self._ports[container_id] = ports
        if not ports:
            del self._ports[container_id]

    def _all(self) -> tuple[PublishedPort, ...]:
        return tuple(sorted(port for ports in self._ports.values() for port in ports))
