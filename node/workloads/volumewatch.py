"""Puts a digest of this node's volumes into its description, so the leader knows when to ask.

It also starts the keeper of the trash, and knows which volumes services are bound to.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from manager.controllers.supervisor import Supervisor
from node.workloads.resources import NodeResources
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.system.paths import is_directory
from proto.world import draw_name
from worker.diskspace import spare_bytes
from worker.task.summary import ContainerSummary
from worker.volume.store import UPLOADS, is_in_trash

if TYPE_CHECKING:
    from proto.volumes.trash import TrashEntry
    from proto.volumes.volumereports import VolumeOrders
    from worker.inventory.service import VolumeInventory
    from worker.trash.keeper import Announce, TrashKeeper

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 2.0
"""How soon a new or removed volume is noticed, and so how often a node reports at most."""
PROBE_SECONDS = 10.0
"""How soon a volume's first data is noticed."""
ORDERS_SECONDS_MAX = 4.0
"""How long a prune on a worker waits for the leader, before it goes by the last orders."""
_UPLOADS_SECONDS = 600.0
_IDLE_UPLOAD_SECONDS = 10.0
"""If the trash would have to give way, an upload that has paused for so long goes first."""
# With many volumes, both pauses grow to these multiples of the time that the last look took.
_LOOK_REST_FACTOR, _PROBE_REST_FACTOR = 20, 200


class VolumeWatch:
    """Watches the volumes; the code that reads them is loaded with the first.

    Attributes:
        digest: for the node's description; "" without volumes.
        stored: the digest that the cluster has.
        announce: gets the events of the trash.
        free_caches: removes unused images and the build cache; tells whether more will follow.
    """

    def __init__(
        self, resources: NodeResources, describe_now: Callable[[], Awaitable[None]], clock: Clock
    ) -> None:
        """Watch nothing yet; `describe_now` sends the node's description to the managers."""
        self.digest = self.stored = ""
        self.announce: Announce = lambda _action, _entry, _cause: None
        self.free_caches: Callable[[], Awaitable[bool]] | None = None
        self._hash = self._nonce = ""
        self._orders: VolumeOrders | None = None
        self._asking, self._is_answered = asyncio.Lock(), asyncio.Event()
        self._keeper: TrashKeeper | None = None
        self._is_trash_changed = asyncio.Event()
        self._resources = resources
        self._describe_now = describe_now
        self._clock = clock
        self._supervisor = Supervisor()

    def start(self) -> None:
        """Begin to watch."""
        self._supervisor.start("volumes", self._watch)
        self._supervisor.start("trash", self._keep_trash)
        self._supervisor.start("uploads", self._expire_uploads)

    async def close(self) -> None:
        """Stop."""
        await self._supervisor.stop()

    @cached_property
    def inventory(self) -> VolumeInventory:
        """What answers the leader."""
        from worker.inventory.service import VolumeInventory  # noqa: PLC0415 -- see above

        return VolumeInventory(
            *(self._resources.volumes, self._list_containers, self._find_trash),
            *(self._take_orders, self._clock),
        )

    def _find_trash(self) -> TrashKeeper | None:
        """Return the keeper, which is loaded when the trash has its first entry."""
        volumes, replicas = self._resources.volumes, self._resources.replicas_dir
        roots = (root for root in (volumes.root, replicas) if is_directory(root))
        names = (name for root in roots for name in os.listdir(root))  # noqa: PTH208 -- names
        if self._keeper is None and any(map(is_in_trash, names)):
            from worker.trash.keeper import TrashKeeper  # noqa: PLC0415 -- see above
            from worker.trash.store import TrashedCopies  # noqa: PLC0415 -- see above

            def announce(action: str, entry: TrashEntry, cause: str) -> None:
                self.announce(action, entry, cause)  # It may be set after this.

            self._keeper = TrashKeeper(
                volumes,
                TrashedCopies(replicas, _describe_copy),
                self._clock,
                announce,
                self._free_before_trash,
            )
        return self._keeper

    async def _keep_trash(self) -> None:
        while True:
            if (keeper := self._keeper) is not None:
                await keeper.keep()
            await self._is_trash_changed.wait()
            self._is_trash_changed.clear()
            self._find_trash()

    async def _expire_uploads(self) -> None:
        while True:
            await self._remove_uploads()
            await asyncio.sleep(_UPLOADS_SECONDS)

    async def _remove_uploads(self, idle_seconds: float | None = None) -> bool:
        """Remove the abandoned uploads, and tell whether others are in progress."""
        volumes = self._resources.volumes
        if not is_directory(volumes.root / UPLOADS):
            return False
        from worker.upload.staging import remove_abandoned  # noqa: PLC0415 -- only then

        try:
            now = self._clock.wall()
            return await asyncio.to_thread(remove_abandoned, volumes, now, idle_seconds)
        except OSError as error:
            log.warning("uploads_not_removed", error=reason_of(error))
            return False

    async def _free_before_trash(self) -> tuple[int, bool]:
        """Implement `worker.trash.keeper.FreeFirst`."""
        freed_bytes = await self._resources.free_logs()
        has_uploads = await self._remove_uploads(_IDLE_UPLOAD_SECONDS)
        has_images = self.free_caches is not None and await self.free_caches()
        return freed_bytes, has_uploads or has_images

    async def make_room(self, directory: Path, needed_bytes: int, collection: str) -> None:
        """Implement `worker.diskspace.MakeRoom`."""
        if needed_bytes <= spare_bytes(directory):
            return
        keeper = self._find_trash()
        await self._free_before_trash()
        if (logs := self._resources.kept_logs) is not None:
            trashed = sum(entry.size_bytes for entry in await keeper.list_kept()) if keeper else 0
            await logs.make_room(directory, needed_bytes - spare_bytes(directory), trashed)
        if keeper is not None:
            await keeper.make_room(directory, needed_bytes, collection)

    def _take_orders(self, orders: VolumeOrders, digest: str) -> None:
        self._orders = orders
        if self._nonce and digest.endswith(self._nonce):
            self._is_answered.set()

    async def list_bound(self, node_id: str | None, *, is_fresh: bool) -> Collection[str] | None:
        """Return the volumes of services by the leader's last word; None if it has said nothing.

        `node_id` is None while the node is locked.
        """
        from worker.volume.orders import read_orders  # noqa: PLC0415 -- only with volumes

        if is_fresh and node_id:
            await self._ask_leader()
        orders = self._orders or read_orders(self._resources.volumes)
        return (
            frozenset(orders.bound)
            if orders.node_id and node_id in {None, orders.node_id}
            else None
        )

    async def _ask_leader(self) -> None:
        """The leader answers each new digest with its orders."""
        try:
            async with asyncio.timeout(ORDERS_SECONDS_MAX), self._asking:
                self._is_answered.clear()
                self._nonce = f".{draw_name(4)}"
                self.digest = self._hash + self._nonce
                try:
                    await self._describe_now()
                    await self._is_answered.wait()
                finally:
                    self._nonce = ""
        except (SwarmError, TimeoutError) as error:
            log.info("volume_orders_not_renewed", reason=reason_of(error))

    def _list_containers(self) -> list[ContainerSummary]:
        agent = self._resources.agent
        if agent is None or not agent.knows_all_containers:
            raise UnavailableError("the node's daemon is starting")
        return list(self._resources.containers())

    async def _watch(self) -> None:
        seen, probe_at, took, is_unsent = 0, 0.0, 0.0, False
        while True:
            await asyncio.sleep(max(LOOK_SECONDS, took * _LOOK_REST_FACTOR))
            changed_at, began = self._resources.volumes.read_change_time(), self._clock.monotonic()
            if changed_at != seen:
                self._is_trash_changed.set()
            is_due = changed_at != seen or (changed_at and began >= probe_at)
            if not is_due or self._resources.agent is None:
                continue
            try:
                former, self._hash = self._hash, await self.inventory.compute_digest()
                self.digest = self._hash + self._nonce
                # `stored` may be outdated, and a volume that returns brings its digest back.
                is_unsent = is_unsent or self._hash != former
                took = self._clock.monotonic() - began
                if is_unsent or self.digest != self.stored:
                    await self._describe_now()
                    is_unsent = False
            except (SwarmError, OSError) as error:
                log.debug("volume_digest_not_sent", error=reason_of(error))
            # A new volume is looked at twice, since its container comes after it.
            pause = max(PROBE_SECONDS, took * _PROBE_REST_FACTOR) if changed_at == seen else 0.0
            seen, probe_at = changed_at, began + pause


def _describe_copy(entry: TrashEntry, directory: Path) -> TrashEntry:
    from worker.replication.trashing import describe_copy  # noqa: PLC0415 -- only with copies

    return describe_copy(entry, directory)
