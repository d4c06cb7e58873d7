"""What a node does while it owns a volume: its lease, its writable state, and its standbys."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from functools import partial

import structlog

from disk import jobthread
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects.replication import WANTED
from proto.system.waiting import cancel_tasks
from proto.volumes.replication import roles
from proto.volumes.replication.leases import (
    LEADER,
    LEASE_SECONDS,
    RENEW_SECONDS,
    RESTART_SECONDS,
    Grant,
    Lease,
    LeaseRequest,
)
from proto.volumes.replication.reports import LinkReport
from proto.volumes.replication.snapshots import SYNC, UPDATE, get_kind, get_time
from worker.replication.btrfs import extents, syscalls
from worker.replication.copy import Copy, run_blocking
from worker.replication.groups import Groups
from worker.replication.image import BUILDING
from worker.replication.sending import Link

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FREE_SHARE_MIN = 0.15
"""With less free space, automatic snapshots give way."""
FREED_SHARE_MIN = 0.01
"""The newest snapshot of an update gives way only if that frees this share of the volume."""
_MEASURE_REST_FACTOR = 20
RELIEF_SECONDS = 3.0
"""The pause between two such deletions, in which btrfs frees the space."""


class Owner:
    """The owner's work on one copy.

    Attributes:
        final: for a closed volume that no task uses, the snapshot with all its writes.
    """

    def __init__(self, copy: Copy, groups: Groups | None = None) -> None:
        """Begin with the lease that the fences have; `close` must follow."""
        self.final = ""
        self._copy = copy
        self._groups = groups or Groups()
        self._host = copy.host
        self._lease = Lease(self._host.fences.get_end(copy.row.id))
        self._links: dict[tuple[NodeID, int, int], tuple[Link, list[asyncio.Task[None]]]] = {}
        # A standby that has not been heard from may need any of these for an increment.
        self._inherited: set[str] | None = None
        self._awaits_others = False
        copy.newest = ""
        self._relieved_at = -math.inf
        self._measuring: asyncio.Task[None] | None = None
        self._worth_deleting = ""
        self._is_granted = asyncio.Event()
        self._fencing = asyncio.Lock()
        self._enforcing = asyncio.create_task(self._enforce_lease())

    async def close(self) -> None:
        """Stop renewing the lease, and sending. The fences close by themselves."""
        await cancel_tasks(
            [self._enforcing, *(t for _, tasks in self._links.values() for t in tasks)]
        )
        self._links.clear()
        await cancel_tasks(filter(None, [self._measuring]))

    @property
    def lease_seconds(self) -> float:
        """For how long its tasks can answer."""
        return self._lease.enforced_until - self._host.clock.monotonic()

    def report_links(self) -> dict[NodeID, LinkReport]:
        """Describe the links with the standbys."""
        return {link.node_id: link.report() for link, _ in self._links.values()}

    # --- the lease ---

    def ask_lease(self, grantor: str = LEADER) -> LeaseRequest:
        """Return a request for a lease."""
        is_restarting = self._host.leaving_seconds and not self._host.is_shutting_down
        seconds = self._host.leaving_seconds if is_restarting else LEASE_SECONDS
        if self._copy.row.is_closed:  # Its tasks are ending, so more would only delay a promotion.
            seconds = min(seconds, RESTART_SECONDS)
        standbys = roles.list_grantors(self._copy.row)
        return self._lease.ask(grantor, seconds, standbys, self._host.clock.monotonic())

    def take_lease(self, grantor: str, grant: Grant, asked_at: float) -> None:
        """Count a grant."""
        self._lease.take(grantor, grant, asked_at)
        self._is_granted.set()

    def renew_now(self) -> None:
        """Ask the standbys for a lease now."""
        for link, _ in self._links.values():
            link.renew_now()

    async def begin_fencing(self) -> None:
        """Fence tasks that had no fence. This precedes storing a row with the first standby."""
        async with self._fencing:
            self._lease.begin_fencing(self._host.clock.monotonic())
            await self._set_end(self._lease.find_end(()))

    async def end_fencing(self) -> None:
        """Remove the fences, after a row without standbys was stored."""
        async with self._fencing:
            if self._lease.enforced_until < math.inf:
                await self._set_end(math.inf)

    async def _set_end(self, end: float) -> None:
        self._lease.enforced_until = max(self._lease.enforced_until, end)
        await self._host.fences.set_end(self._copy.row.id, end)
        self._lease.enforced_until = end

    async def _enforce_lease(self) -> None:
        while True:
            await self._is_granted.wait()
            self._is_granted.clear()
            async with self._fencing:
                row, had_lease = self._copy.row, self.lease_seconds > 0
                end = self._lease.find_end(roles.list_grantors(row))
                is_due = abs(end - self._lease.enforced_until) > RENEW_SECONDS * 0.9
                is_valid = end > self._host.clock.monotonic()
                if not (is_due and is_valid and roles.needs_lease(row, self._host.node_id())):
                    continue
                try:
                    await self._set_end(end)
                except (SwarmError, OSError) as error:
                    log.warning("lease_not_enforced", volume=row.name, reason=reason_of(error))
            if not had_lease:
                self._host.changed()

    # --- the writable state ---

    async def follow_row(self) -> None:
        """Do what the row asks for, with the writable state in place."""
        copy, row = self._copy, self._copy.row
        if self._inherited is None:
            self._inherited = set(copy.bases)
        await self._update_links()
        wanted = [s.id for s in row.snapshots if s.state == WANTED]
        self._awaits_others = False
        for name in (name for name in wanted if name not in copy.snapshots):
            self._awaits_others |= not await self._groups.take_wanted(copy, name)
        if not row.is_closed or copy.is_restoring:
            self.final = ""
        if row.is_closed and not self.final and not self._host.is_used(row.name):
            await self._finish_writing()
        for link, _ in self._links.values():
            if (wanted and not self._awaits_others) or link.node_id == row.successor:
                link.wake()

    @property
    def is_waiting(self) -> bool:
        """Whether it waits for the end of tasks, or for volumes that it is snapshotted with."""
        return self._awaits_others or (self._copy.row.is_closed and not self.final)

    async def _finish_writing(self) -> None:
        copy, row = self._copy, self._copy.row
        if copy.is_restoring:
            if row.restoring not in copy.snapshots:
                raise RuntimeFailedError("the owner does not have the snapshot")
            async with copy.lock:
                await run_blocking(copy.image.begin_state, BUILDING, row.restoring)
                await self.install_state(BUILDING, row.replaced)
        final = await self.capture()
        copy.pins -= Counter([final])
        if copy.row.is_closed:
            self.final = final
        for link, _ in self._links.values():
            link.wake()

    async def install_state(self, name: str, replaced: str) -> None:
        """Replace the writable state, which no task uses; the caller holds the lock."""
        await run_blocking(self._copy.image.install_state, name, replaced)
        self._copy.snapshots.add(replaced)
        await self._copy.save(replaced=replaced)

    # --- the standbys ---

    async def _update_links(self) -> None:
        row = self._copy.row
        wanted = {(s.node_id, s.since, row.epoch): s for s in row.standbys if not s.is_lost}
        for key in self._links.keys() - wanted.keys():
            link, tasks = self._links.pop(key)
            await cancel_tasks(tasks)
            assert self._inherited is not None
            self._inherited |= link.bases or set()
        for key in wanted.keys() - self._links.keys():
            link = Link(self._copy, self, wanted[key], self._groups)
            works = (link.send_snapshots(), link.renew_leases())
            self._links[key] = link, [asyncio.create_task(work) for work in works]

    async def capture(self) -> str:
        """Return a snapshot with all writes until now, pinned once."""
        return await self._copy.capture()

    async def prune(self) -> None:
        """Delete the snapshots for replication that no standby has."""
        copy, links = self._copy, [link for link, _ in self._links.values()]
        if len(links) == len(copy.row.standbys) and all(link.bases is not None for link in links):
            self._inherited = set()
        async with copy.lock:
            kept = {copy.newest if copy.row.standbys else "", *(self._inherited or ())}.union(
                *(link.bases or () for link in links)
            )
            await copy.delete_snapshots(name for name in copy.bases if name not in kept)

    async def relieve(self, used_bytes: int, free_bytes: int) -> None:
        """If space is short, delete the snapshot of an update, or one for an absent standby."""
        copy, now = self._copy, self._host.clock.monotonic()
        is_short = free_bytes < FREE_SHARE_MIN * (used_bytes + free_bytes)
        if not is_short or now < self._relieved_at + RELIEF_SECONDS:
            return
        working = (link for link, _ in self._links.values() if not link.is_failing)
        needed = {self.final, copy.row.restoring}.union(*(link.bases or () for link in working))
        needed |= {s.id for s in copy.row.snapshots if s.state == WANTED}
        spare = [
            name
            for name in copy.snapshots - needed
            if get_kind(name) in {UPDATE, SYNC} and not copy.pins[name]
        ]
        listed = [snapshot.id for snapshot in copy.row.snapshots]
        updates = [name for name in copy.snapshots if get_kind(name) == UPDATE]
        newest = max(updates, key=partial(_rank_spare, listed=listed), default="")
        if newest in spare and newest != self._worth_deleting:
            spare.remove(newest)
            if self._measuring is None or self._measuring.done():
                least = int(FREED_SHARE_MIN * (used_bytes + free_bytes))
                self._measuring = asyncio.create_task(self._measure(newest, least))
        if spare:
            name = min(spare, key=partial(_rank_spare, listed=listed))
            log.info("snapshot_gave_way", volume=copy.row.name, snapshot=name)
            async with copy.lock:
                await copy.delete_snapshots([name])
            await run_blocking(syscalls.free_deleted, copy.image.root)
            self._relieved_at = self._host.clock.monotonic()

    async def _measure(self, name: str, least_bytes: int) -> None:
        """Find out whether a snapshot holds real space. With many files, that takes a while."""
        began, path = self._host.clock.monotonic(), self._copy.image.root / name
        try:
            if await jobthread.begin(partial(extents.holds_exclusively, path, least_bytes)):
                self._worth_deleting = name
        except OSError as error:
            log.warning("snapshot_not_measured", snapshot=name, reason=reason_of(error))
        await asyncio.sleep(_MEASURE_REST_FACTOR * (self._host.clock.monotonic() - began))


def _rank_spare(name: str, listed: list[str]) -> tuple[bool, int, float, str]:
    """Order snapshots as they are deleted. The row's order holds even if a clock was wrong."""
    return (
        get_kind(name) != UPDATE,
        listed.index(name) if name in listed else -1,
        get_time(name),
        name,
    )
