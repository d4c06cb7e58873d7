"""Answers the leader's questions about this node's volumes, and says when it should ask again."""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, assert_never

import msgspec
import structlog

from disk import jobthread
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.clock import Clock
from proto.errors import RuntimeFailedError, SwarmError, UnavailableError, reason_of
from proto.ids import TaskID
from proto.volumes.copies import find_family
from proto.volumes.trash import create_gone_error
from proto.volumes.volumereports import (
    NODE_VOLUMES_MAX,
    RemovalReport,
    VolumeMove,
    VolumeOrders,
    VolumeReport,
)
from worker.diskspace import is_disk_short
from worker.inventory import copies
from worker.inventory.messages import (
    DescribeCopy,
    ListTrash,
    PathList,
    ProbePaths,
    PurgeTrashed,
    ReportVolumes,
    RestoreTrashed,
    TrashList,
    TrashOrder,
    VolumeList,
)
from worker.inventory.probing import MountedAt, probe_volume
from worker.task.summary import ContainerSummary
from worker.volume.orders import store_orders
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from worker.trash.keeper import TrashKeeper

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PART_VOLUMES = 200
_GENERATED_NAME_CHARACTERS = 64
_Question = ReportVolumes | ProbePaths | DescribeCopy | TrashOrder
_DECODER: msgspec.json.Decoder[_Question] = msgspec.json.Decoder(_Question)


class VolumeInventory:
    """The volumes of this node. Nothing is kept between two questions."""

    def __init__(
        self,
        volumes: VolumeStore,
        list_containers: Callable[[], Iterable[ContainerSummary]],
        find_trash: Callable[[], TrashKeeper | None] = lambda: None,
        take_orders: Callable[[VolumeOrders, str], None] = lambda _orders, _digest: None,
        clock: Clock | None = None,
    ) -> None:
        """Keep the node's parts.

        Args:
            volumes: its volumes.
            list_containers: raises `UnavailableError` while some are not known yet.
            find_trash: returns None while the node has had nothing in its trash.
            take_orders: gets the leader's orders, with the digest that they answer.
            clock: without one, working copies that nobody needs stay.
        """
        self._clock = clock
        self._find_trash = find_trash
        self._take_orders = take_orders
        self._volumes = volumes
        self._list_containers = list_containers

    async def compute_digest(self) -> str:
        """Return a text that changes when the cluster has something to learn; "" without volumes.

        Writes to a volume that has data do not change it.
        """
        mounts, keeper = self._list_mounts(), self._find_trash()
        return await jobthread.begin(partial(self._hash_volumes, mounts, keeper))

    def _hash_volumes(self, mounts: Mapping[str, MountedAt], keeper: TrashKeeper | None) -> str:
        # A node with only anonymous volumes in its trash still needs the leader's orders.
        entries = [] if keeper is None else keeper.trash.list_entries()
        digest, is_empty = hashlib.sha256(), not entries
        for entry in (entry for entry in entries if not entry.is_anonymous):
            digest.update(f"{entry.id} {entry.is_kept}".encode())
        for name in self._list_names()[:NODE_VOLUMES_MAX]:
            for report in self._probe([name], mounts, is_thorough=False):
                lasting = msgspec.structs.replace(report, changed_at=0.0)
                digest.update(msgspec.json.encode((lasting, report.target and mounts[name].is_up)))
                is_empty = False
        return "" if is_empty else digest.hexdigest()[:16]

    async def serve(self, own: socket.socket) -> None:
        """Answer the question on a socket."""
        channel = Channel(own, _DECODER, "the leader")
        try:
            question = await channel.receive()
            if isinstance(question, ProbePaths):
                await channel.send(await _probe_paths(question))
                return
            if isinstance(question, DescribeCopy):
                describe = partial(copies.describe_copy, self._volumes, question.name)
                await channel.send(await jobthread.begin(describe))
                return
            if not isinstance(question, ReportVolumes):
                await channel.send(await self.carry_out(question))
                return
            try:
                if question.moves:
                    await jobthread.begin(partial(self._move_volumes, question.moves))
                if question.orders is not None:
                    await jobthread.begin(partial(store_orders, self._volumes, question.orders))
                    self._take_orders(question.orders, question.digest)
                    await self._remove_spare_copies(question.orders)
                await self._answer(channel, question.names)
            except (UnavailableError, OSError) as error:
                await channel.send(Failed(reason_of(error)))
        except UnavailableError as error:
            log.info("volumes_not_reported", error=error.message)

    def _move_volumes(self, moves: Iterable[VolumeMove]) -> None:
        """The leader repeats a move that has failed, since the report shows the old collection."""
        names = set(self._volumes.list_names())
        for move in (move for move in moves if move.name in names):
            try:
                volume = self._volumes.inspect(move.name)
                if volume.collection in move.sources and not volume.replica_id:
                    self._volumes.move(volume, move.target)
            except SwarmError as error:
                log.warning("volume_not_moved", volume=move.name, error=error.message)

    async def _remove_spare_copies(self, orders: VolumeOrders) -> None:
        names = set(await jobthread.begin(self._volumes.list_names))
        unused = sorted(filter(find_family, names.difference(orders.bound)))
        if unused and self._clock is not None:
            now = self._clock.wall()
            await copies.remove_unused(self._volumes, unused, self._list_containers, now)

    async def carry_out(self, order: TrashOrder) -> TrashList:
        """Carry out an order about the trash, which a manager has authorized."""
        keeper = self._find_trash()
        try:
            match order:
                case ListTrash():
                    found = () if keeper is None else await keeper.list_kept(order.references)
                    return TrashList(tuple(found), is_disk_short=is_disk_short(self._volumes.root))
                case RestoreTrashed():
                    if keeper is None:
                        raise create_gone_error(order.id)
                    await keeper.restore(order.id, order.name, order.collection)
                case PurgeTrashed():
                    if keeper is not None:
                        await keeper.purge(frozenset(order.ids))
                case _:
                    assert_never(order)
        except (SwarmError, OSError) as error:
            status = (error if isinstance(error, SwarmError) else RuntimeFailedError).http_status
            return TrashList(error=reason_of(error), status=status)
        return TrashList()

    async def _list_removals(self, asked: Sequence[str] | None) -> dict[str, RemovalReport]:
        keeper, names = self._find_trash(), set(asked or ())
        entries = () if keeper is None else await jobthread.begin(keeper.trash.list_entries)
        return {
            entry.id: RemovalReport(
                *(entry.id, entry.name, entry.created_at, entry.collection),
                *(entry.removed_at, entry.reason, entry.is_kept, entry.is_replicated),
            )
            for entry in entries
            if not entry.is_anonymous and (asked is None or entry.name in names)
        }

    async def _answer(self, channel: Channel[_Question], asked: Sequence[str] | None) -> None:
        mounts = self._list_mounts()
        # They are listed twice, or a volume that is removed or restored meanwhile would be nowhere.
        removals = await self._list_removals(asked)
        if asked is None:
            names = await jobthread.begin(self._list_names)
        else:
            names = list(dict.fromkeys((*asked, *mounts)))
        probe = partial(self._probe, mounts=mounts, is_thorough=asked is not None)
        for start in range(0, min(len(names), NODE_VOLUMES_MAX), _PART_VOLUMES):
            if part := await jobthread.begin(partial(probe, names[start : start + _PART_VOLUMES])):
                await channel.send(VolumeList(part))
        removals |= await self._list_removals(asked)
        is_whole = len(names) <= NODE_VOLUMES_MAX
        await channel.send(VolumeList(is_whole=is_whole, removals=tuple(removals.values())))

    def _list_names(self) -> list[str]:
        """Return the names that people have chosen first, in case there are too many."""
        return sorted(self._volumes.list_names(), key=_may_be_generated)

    def _list_mounts(self) -> dict[str, MountedAt]:
        """Return the mounts of volumes that may be anonymous."""
        return {
            mount.source: MountedAt(mount.target, TaskID(container.task_id), container.is_up)
            for container in self._list_containers()
            for mount in container.mounts
            if mount.type == "volume" and _may_be_generated(mount.source)
        }

    def _probe(
        self, names: Iterable[str], mounts: Mapping[str, MountedAt], *, is_thorough: bool
    ) -> tuple[VolumeReport, ...]:
        found = (
            probe_volume(self._volumes, name, mounts.get(name), is_thorough=is_thorough)
            for name in names
        )
        return tuple(report for report in found if report is not None)


async def _probe_paths(question: ProbePaths) -> PathList | Failed:
    from worker.inventory.hostpaths import probe_paths  # noqa: PLC0415 -- only for such projects

    try:
        return PathList(
            await jobthread.begin(partial(probe_paths, question.paths, creates=question.creates))
        )
    except OSError as error:
        return Failed(reason_of(error))


def _may_be_generated(name: str) -> bool:
    return len(name) == _GENERATED_NAME_CHARACTERS
