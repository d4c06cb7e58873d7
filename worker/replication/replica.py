"""Keeps one copy in line with its volume's row: as the owner, as a standby, or deleted."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import structlog
from msgspec.structs import replace

from proto.errors import ConflictError, RuntimeFailedError, SwarmError, reason_of
from proto.objects import RemovalReason, ReplicatedVolume, VolumeSnapshot
from proto.objects.replication import REMOVED, REPLICATED_DRIVER, TAKEN, WANTED
from proto.system.waiting import cancel_tasks
from proto.volumes.replication import roles
from proto.volumes.replication.options import format_settings
from proto.volumes.replication.reports import DATA_LOST, NAME_TAKEN, NO_SPACE, CopyReport
from proto.volumes.replication.snapshots import UNSENT, UPDATE, get_kind, name_snapshot
from worker.copying.volumes import UNSCHEDULED, find_volume
from worker.replication.btrfs import syscalls
from worker.replication.copy import Copy, run_blocking
from worker.replication.cutparts import read_parts
from worker.replication.groups import Groups
from worker.replication.image import BUILDING, LIVE, READING
from worker.replication.owning import Owner
from worker.replication.receiving import Standby
from worker.replication.trashing import trash_copy
from worker.replication.trees import copy_tree
from worker.replication.upkeep import Upkeep
from worker.trash.store import Trash
from worker.volume.record import Volume
from worker.volume.store import DATA

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 0.02
"""How often a copy looks whether the tasks that it waits for have ended."""
TICK_SECONDS = 2.0
SCARCE_SHARE = 0.3
"""With less free space, that of deleted snapshots is freed at each tick."""


class Replica:
    """One copy, with the work of its present role.

    Attributes:
        is_deleted: whether the copy is gone, as the row has asked.
    """

    def __init__(
        self,
        copy: Copy,
        find_replica: Callable[[str], Replica | None],
        groups: Groups | None = None,
    ) -> None:
        """Begin to work; `close` must follow. `find_replica` finds the origin of a clone."""
        self.copy = copy
        self._groups = groups or Groups()
        self.owner: Owner | None = None
        self.standby: Standby | None = None
        self.is_deleted = False
        self._host = copy.host
        self._find_replica = find_replica
        self._error = ""
        self._sizes = (0, 0)
        self._size_bytes = self._grown_to = 0
        self._is_active = False
        self._is_due = asyncio.Event()
        self._settled: ReplicatedVolume | None = None
        self._reported_row = copy.row
        self._reading = asyncio.Lock()
        self._changing_row = asyncio.Lock()
        self._upkeep = Upkeep(copy)
        self._take_role()
        self._working = asyncio.create_task(self._work())

    def _take_role(self) -> None:
        row, own = self.copy.row, self._host.node_id()
        if self.owner is None and roles.is_owner(row, own):
            self.owner = Owner(self.copy, self._groups)
        if self.standby is None and row.find_standby(own) is not None:
            self.standby = Standby(self.copy)

    async def close(self) -> None:
        """Stop working; the file system stays mounted for the containers."""
        await cancel_tasks([self._working])
        if self.owner is not None:
            await self.owner.close()
        if self.standby is not None:
            await self.standby.end_connections(is_all=True)
        await self._upkeep.close()

    async def take_row(self, row: ReplicatedVolume) -> None:
        """Store a newer row, and end what it does not allow. One call may run at a time."""
        async with self._changing_row:
            await self._change_row(row)

    async def _change_row(self, row: ReplicatedVolume) -> None:
        former, own = self.copy.row, self._host.node_id()
        if not roles.is_newer(row, former) or own in set(former.former) & set(row.former):
            return  # A copy that is being deleted has no place for a record.
        if row.is_trashed:  # A restore needs the names of the snapshots.
            row = replace(row, snapshots=self._list_held(former))
        if self.owner is not None and roles.needs_lease(row, own) > roles.needs_lease(former, own):
            await self.owner.begin_fencing()
        is_other = (row.owner, row.is_revoked, own in row.members) != (
            (former.owner, former.is_revoked, own in former.members)
        )
        if is_other:
            await cancel_tasks([self._working])
        try:
            await self.copy.save(row=row)
            if self.standby is not None:
                await self.standby.end_connections()
                self.standby = self.standby if row.find_standby(own) else None
            if self.owner is not None and not roles.is_owner(row, own):
                await self.owner.close()
                self.owner, self._is_active = None, False
            self._take_role()
            self._reported_row, self._error = row, ""
        finally:
            if is_other:
                self._working = asyncio.create_task(self._work())
        self._is_due.set()

    def _list_held(self, row: ReplicatedVolume) -> tuple[VolumeSnapshot, ...]:
        """Return the snapshots that users see in this copy, also those that a row lacks yet."""
        listed = [found for found in row.snapshots if found.state != WANTED]
        if self.copy.is_open:
            ids, names = set(self.copy.shown), frozenset(found.name for found in listed)
            new = sorted(ids - {found.id for found in listed})
            listed = [found for found in listed if found.id in ids]
            listed += [VolumeSnapshot(key, name_snapshot(key, names), TAKEN) for key in new]
        return tuple(found for found in listed if found.state == TAKEN)

    @property
    def admits_tasks(self) -> bool:
        """Whether a task may start with the volume now."""
        is_open = roles.may_start_tasks(self.copy.row, self._host.node_id()) and self._is_active
        return is_open and self.owner is not None and self.owner.lease_seconds > 0

    def report(self) -> CopyReport:
        """Describe the copy. Its serial is that of the last row whose limits are in force."""
        row, record, owner, standby = self._reported_row, self.copy.record, self.owner, self.standby
        age, is_exact = standby.measure_age() if standby else (0.0, False)
        return CopyReport(
            serial=row.serial,
            epoch=row.epoch,
            owner=row.owner,
            error=self._error,
            warning=self._upkeep.warning,
            is_deleted=self.is_deleted,
            is_settled=self._settled == row,
            size_bytes=self._size_bytes,
            used_bytes=self._sizes[0],
            free_bytes=self._sizes[1],
            snapshots=tuple(self.copy.shown),
            is_active=self._is_active,
            final=owner.final if owner and self._settled == row else "",
            replaced=record.replaced,
            links=owner.report_links() if owner else {},
            head=record.head if standby and record.head in self.copy.snapshots else "",
            since=record.since,
            age_seconds=age,
            is_age_exact=is_exact,
            lease_seconds=standby.lease_seconds if standby else 0.0,
            cuts=standby.report_cuts() if standby else (),
        )

    async def _work(self) -> None:
        while not self.is_deleted:
            self._is_due.clear()
            row, before = self.copy.row, (self._error, self._settled, self.copy.shown)
            try:
                is_done = True if row == self._settled else await self._follow_or_make_room(row)
                self._settled = row if is_done else None
                if self.copy.is_open and not self.is_deleted:
                    await self._watch_space(row.settings.size_bytes)
            except (SwarmError, OSError) as error:
                is_done = True
                if reason_of(error) != self._error:
                    log.warning("copy_failed", volume=row.name, reason=reason_of(error))
                self._error = reason_of(error)
            else:
                self._error = ""
            if before != (self._error, self._settled, self.copy.shown):
                self._host.changed()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TICK_SECONDS if is_done else LOOK_SECONDS):
                    await self._is_due.wait()

    async def _follow_or_make_room(self, row: ReplicatedVolume) -> bool:
        """Follow a row. That may fail for lack of the space that the same row adds."""
        try:
            return await self._follow_row(row)
        except (SwarmError, OSError) as error:
            if self.copy.is_open and NO_SPACE in reason_of(error):
                await self._watch_space(row.settings.size_bytes)
            raise

    async def _watch_space(self, size_bytes: int) -> None:
        self._size_bytes = self.copy.image.measure_size()
        self._sizes = await run_blocking(self.copy.image.measure)
        if self._sizes[1] < SCARCE_SHARE * sum(self._sizes):
            await run_blocking(syscalls.free_deleted, self.copy.image.root)
        if self.owner is not None and self._is_active:
            await self.owner.relieve(*self._sizes)
        # This comes last, so that a disk without room for it keeps nothing else from working.
        if self._grown_to != size_bytes:
            await self._make_room(size_bytes)
            await run_blocking(self.copy.image.grow, size_bytes)
            self._grown_to = size_bytes
            self._is_due.set()

    async def _make_room(self, size_bytes: int) -> None:
        image = self.copy.image
        if (added := size_bytes - image.measure_present_size()) > 0:
            await self._host.make_room(image.directory, added, self.copy.row.collection)

    async def _follow_row(self, row: ReplicatedVolume) -> bool:
        """Do what a row asks for; return False while that waits for the end of tasks."""
        copy, own = self.copy, self._host.node_id()
        if own in row.former:
            return await self.delete()
        is_converting = row.origin is not None and bool(row.origin.former_name)
        if own in row.members and not is_converting:
            self._write_volume(row)
        if not copy.is_open:
            size, received = row.settings.size_bytes, copy.record.received
            await self._make_room(size)
            copy.snapshots = await run_blocking(copy.image.open, size, received)
            copy.parts = await run_blocking(read_parts, copy.image)
            copy.is_open = True
        if self.owner is not None and not await self._own(self.owner, row):
            return False
        if self.standby is not None and not await self._stand_by(self.standby, row):
            return False
        async with copy.lock:
            removed = _list_removed(row)
            await copy.delete_snapshots(removed)
        return removed.isdisjoint(copy.snapshots)

    def _write_volume(self, row: ReplicatedVolume) -> None:
        """Take the volume's name on this node, so that no task gets a local volume for it."""
        volume = Volume(
            name=row.name,
            mountpoint=str(self.copy.image.data),
            driver=REPLICATED_DRIVER,
            labels=row.labels,
            options=format_settings(row.settings),
            created_at=row.volume_created_at,
            collection=row.collection,
            replica_id=row.id,
        )
        if not self._host.volumes.put_replicated(volume):
            raise ConflictError(NAME_TAKEN)

    async def _own(self, owner: Owner, row: ReplicatedVolume) -> bool:
        copy = self.copy
        if not self._is_active:
            if not await self._create_state(row):
                return False
            await copy.save(has_live=True, head="")
            self._is_active = True
        # Until the leader opens the row, it can still give the conversion up.
        if row.origin is not None and row.origin.former_name and not row.is_closed:
            self._rename_converted(row)
            self._write_volume(row)
            await self._trash_converted(row.origin.former_name)
        # `row` may be outdated by now, and must not remove the fence that a newer one needs.
        async with self._changing_row:
            if not roles.needs_lease(copy.row, self._host.node_id()):
                await owner.end_fencing()
            elif owner.lease_seconds == math.inf:
                await owner.begin_fencing()
        await owner.follow_row()
        await owner.prune()
        return not owner.is_waiting

    async def _create_state(self, row: ReplicatedVolume) -> bool:
        """Create the writable state, unless it exists; return False while tasks use its origin."""
        copy, origin = self.copy, row.origin
        if copy.image.has(LIVE):
            return True
        start = row.start_from if origin is None else origin.snapshot
        is_from_snapshot = origin is None or bool(origin.left_copy)
        if copy.record.has_live or (is_from_snapshot and start not in copy.snapshots):
            raise RuntimeFailedError(DATA_LOST)
        if origin is None or origin.left_copy:
            await run_blocking(copy.image.begin_state, BUILDING, start)
        elif origin.former_name:
            if container := self._host.find_container(row.name):
                raise ConflictError(f"container {container} uses the volume: remove it first")
            if self._host.is_used(row.name):
                return False
            local = self._host.volumes.inspect(row.name)
            await copy_tree(Path(local.path), await run_blocking(copy.image.begin_state, BUILDING))
        elif origin.volume_id:
            if (source := self._find_replica(origin.volume_id)) is None:
                raise RuntimeFailedError("it has no copy of the original any more")
            async with source.read_state(origin.snapshot) as content:
                await copy_tree(content, await run_blocking(copy.image.begin_state, BUILDING))
        else:
            (await run_blocking(copy.image.begin_state, BUILDING) / DATA).mkdir(mode=0o755)
        await run_blocking(copy.image.install_state, BUILDING)
        return True

    def _rename_converted(self, row: ReplicatedVolume) -> None:
        local = find_volume(self._host.volumes, row.name)
        if row.origin and row.origin.former_name and local and not local.replica_id:
            self._host.volumes.rename(local, row.origin.former_name, UNSCHEDULED)

    async def _trash_converted(self, name: str) -> None:
        if self._host.volumes.exists(name) and not self._host.is_used(name):
            trash = Trash(self._host.volumes)
            await run_blocking(trash.finish, trash.put(name, RemovalReason.NAME))

    async def _stand_by(self, standby: Standby, row: ReplicatedVolume) -> bool:
        """Give up the writable state of a former ownership; keep the writes that nobody has."""
        copy = self.copy
        if copy.image.has(LIVE):
            if self._host.is_used(row.name):
                return False
            entry = row.find_standby(self._host.node_id())
            assert entry is not None
            async with copy.lock:
                # A snapshot that expires or is being removed cannot stand in for the unsent writes.
                lasting = {name for name in copy.shown if get_kind(name) != UPDATE}
                kept = {entry.succeeded_at, *(lasting - _list_removed(row))} & copy.snapshots
                if not (state := await run_blocking(copy.image.find_unchanged, kept)):
                    await copy.take_snapshot(state := copy.name_snapshot(UNSENT))
                await standby.offer_last_state(state, self._groups.find_members(row.id))
                await run_blocking(copy.image.delete, LIVE)
        elif copy.record.head not in copy.snapshots and not standby.is_receiving:
            await standby.offer_last_state()
        await standby.keep_replaced_head()
        await copy.save(has_live=False)
        standby.is_ready = True
        return True

    @contextlib.asynccontextmanager
    async def read_state(self, snapshot: str = "") -> AsyncIterator[Path]:
        """Provide the content of a snapshot, or the owner's present state, unchanging."""
        copy = self.copy
        if snapshot:
            if snapshot not in copy.snapshots:
                raise RuntimeFailedError("it does not have the snapshot any more")
            copy.pins[snapshot] += 1
            try:
                yield copy.image.root / snapshot / DATA
            finally:
                copy.pins[snapshot] -= 1
            return
        async with self._reading:
            if not self._is_active:
                raise ConflictError("this node does not own the volume")
            await run_blocking(copy.image.delete, READING)
            await run_blocking(copy.image.take_snapshot, READING)
            try:
                yield copy.image.root / READING / DATA
            finally:
                await run_blocking(copy.image.delete, READING)

    async def delete(self) -> bool:
        """Delete the copy or put it into the trash; return False while a task has its name."""
        name = self.copy.row.name
        volume = find_volume(self._host.volumes, name)
        if volume is not None and volume.replica_id == self.copy.row.id:
            if self._host.is_used(name):
                return False
            await run_blocking(self._host.volumes.delete, self._host.volumes.set_aside(name))
        await self._upkeep.close()
        image, volumes = self.copy.image, self._host.volumes
        if not (self.copy.row.is_trashed and await run_blocking(trash_copy, image, name, volumes)):
            await run_blocking(image.destroy)
        self.is_deleted = True
        log.info("copy_deleted", volume=name)
        return True


def _list_removed(row: ReplicatedVolume) -> set[str]:
    return {snapshot.id for snapshot in row.snapshots if snapshot.state == REMOVED}
