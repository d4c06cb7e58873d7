"""Stops a team's standalone container when a service of another collection publishes its port.

Otherwise whoever publishes port 443 first would get the clients of that service on this node.
Containers of the root collection keep their ports, as programs of the node do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

import structlog

from engine.gate.local.limits import foreign_ports
from manager.store import View
from proto.access.collections import ROOT
from proto.errors import SwarmError
from proto.networking.networks import MeshPort
from worker.standalone.containers import StandaloneContainers
from worker.task.summary import ContainerSummary

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 1.0
GRACE_SECONDS = 2.0
"""How long such a container may take to exit, whatever its own stop timeout is."""


class PortWatch:
    """Compares the ports while such containers run."""

    def __init__(
        self,
        containers: StandaloneContainers,
        view: Callable[[], View | None],
        mesh_ports: Callable[[], Iterable[MeshPort]] = tuple,
    ) -> None:
        """Watch nothing yet; `view` returns the cluster's state while this node is a manager."""
        self._mesh_ports = mesh_ports
        self._containers = containers
        self._view = view
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Watch until no such container is left, unless that is being done."""
        if self._watching is None or self._watching.done():
            self._watching = asyncio.create_task(self._watch())

    async def close(self) -> None:
        """Stop watching."""
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait([self._watching])

    def _taken(self, container: ContainerSummary) -> list[tuple[str, int]]:
        """A worker knows the ports of the routing mesh, but not their collections."""
        ports = {(str(port.protocol), port.published_port) for port in container.ports}
        if (view := self._view()) is not None:
            return foreign_ports(view, container.collection, ports)
        return sorted(
            ports.intersection(
                (port.protocol, port.published_port + offset)
                for port in self._mesh_ports()
                for offset in range(port.count)
            )
        )

    async def _watch(self) -> None:
        while found := [c for c in self._containers.summaries() if _is_watched(c)]:
            for container in found:
                if not (taken := self._taken(container)):
                    continue
                log.warning(
                    "container_stopped_for_service", container_id=container.id, port=taken[0]
                )
                try:
                    await self._containers.stop(container.id, seconds=GRACE_SECONDS)
                except SwarmError as error:
                    log.warning(
                        "container_not_stopped", container_id=container.id, error=error.message
                    )
            await asyncio.sleep(LOOK_SECONDS)


def _is_watched(container: ContainerSummary) -> bool:
    """Tell whether a team's container has ports, or gets some when it joins a network."""
    if container.spec is None or not container.is_up or container.collection == ROOT:
        return False
    return bool(container.spec.host.port_bindings or container.spec.host.publish_all_ports)
