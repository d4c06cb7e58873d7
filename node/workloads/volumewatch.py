"""Puts a digest of this node's volumes into its description, so the leader knows when to ask."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import TYPE_CHECKING

import structlog

from manager.controllers.supervisor import Supervisor
from node.workloads.resources import NodeResources
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError, reason_of
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from worker.inventory.service import VolumeInventory

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 2.0
"""How soon a new or removed volume is noticed, and so how often a node reports at most."""
PROBE_SECONDS = 10.0
"""How soon a volume's first data is noticed."""
# With many volumes, both pauses grow to these multiples of the time that the last look took.
_LOOK_REST_FACTOR, _PROBE_REST_FACTOR = 20, 200


class VolumeWatch:
    """Watches the volumes; the code that reads them is loaded with the first.

    Attributes:
        digest: for the node's description; "" without volumes.
        stored: the digest that the cluster has.
    """

    def __init__(
        self, resources: NodeResources, describe_now: Callable[[], Awaitable[None]], clock: Clock
    ) -> None:
        """Watch nothing yet; `describe_now` sends the node's description to the managers."""
        self.digest = self.stored = ""
        self._resources = resources
        self._describe_now = describe_now
        self._clock = clock
        self._supervisor = Supervisor()

    def start(self) -> None:
        """Begin to watch."""
        self._supervisor.start("volumes", self._watch)

    async def close(self) -> None:
        """Stop."""
        await self._supervisor.stop()

    @cached_property
    def inventory(self) -> VolumeInventory:
        """What answers the leader."""
        from worker.inventory.service import VolumeInventory  # noqa: PLC0415 -- see above

        return VolumeInventory(self._resources.volumes, self._list_containers)

    def _list_containers(self) -> list[ContainerSummary]:
        agent = self._resources.agent
        if agent is None or not agent.knows_all_containers:
            raise UnavailableError("the node's daemon is starting")
        return list(self._resources.containers())

    async def _watch(self) -> None:
        seen, probe_at, took = 0, 0.0, 0.0
        while True:
            await asyncio.sleep(max(LOOK_SECONDS, took * _LOOK_REST_FACTOR))
            changed_at, began = self._resources.volumes.read_change_time(), self._clock.monotonic()
            is_due = changed_at != seen or (changed_at and began >= probe_at)
            if not is_due or self._resources.agent is None:
                continue
            try:
                self.digest = await self.inventory.compute_digest()
                took = self._clock.monotonic() - began
                # Repeated, since a cluster stores it only from its feature level on.
                if self.digest != self.stored:
                    await self._describe_now()
            except (SwarmError, OSError) as error:
                log.debug("volume_digest_not_sent", error=reason_of(error))
            # A new volume is looked at twice, since its container comes after it.
            pause = max(PROBE_SECONDS, took * _PROBE_REST_FACTOR) if changed_at == seen else 0.0
            seen, probe_at = changed_at, began + pause
