"""What a node does while it is a standby: it takes snapshots from the owner, and grants leases."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence

from proto.channel.messages import Message, Text
from proto.errors import ConflictError, RuntimeFailedError, UnavailableError
from proto.system.waiting import cancel_tasks
from proto.volumes.replication import leases, roles
from proto.volumes.replication.cuts import name_last_cut
from proto.volumes.replication.leases import LEASE_SECONDS, LeaseRequest, Promise
from proto.volumes.replication.reports import CutReport
from proto.volumes.replication.snapshots import (
    SYNC,
    UNSENT,
    find_last_state,
    get_kind,
    get_time,
    is_snapshot_id,
)
from proto.world import draw_name
from worker.replication import messages as m
from worker.replication.btrfs import syscalls
from worker.replication.copy import Copy, run_blocking
from worker.replication.cutparts import CutPart
from worker.replication.image import ALIAS, LIVE, Moment
from worker.replication.peers import Peer
from worker.replication.streams import Receiver

_FULL_BYTES = 32 << 20


class Standby:
    """The standby's work on one copy.

    Attributes:
        is_ready: whether the copy can take snapshots; a former owner first keeps its own writes.
        granted_seconds: the last lease that it has granted.
    """

    def __init__(self, copy: Copy) -> None:
        """Begin with what an earlier daemon may have promised."""
        self.is_ready = False
        self.granted_seconds = 0.0
        self._copy = copy
        self._receiver = Receiver(copy.image.root)
        self._host = host = copy.host
        record = copy.record
        # After a reboot, an extension counts from the boot: it was granted before.
        began = record.promised.uptime if record.promised.boot_id == host.boot_id else 0.0
        until = max(host.clock.monotonic() + LEASE_SECONDS, began + record.promised_seconds)
        self._promise = Promise(until, draw_name(6))
        self._confirmed = record.confirmed
        self._serving: dict[bool, tuple[m.Hello, str, asyncio.Task[None]]] = {}

    @property
    def lease_seconds(self) -> float:
        """Until the end of its promise; negative afterwards."""
        return self._promise.until - self._host.clock.monotonic()

    @property
    def is_connected(self) -> bool:
        """Whether the owner asks it for leases."""
        return True in self._serving

    @property
    def is_receiving(self) -> bool:
        """Whether the owner sends it snapshots."""
        return self.is_ready and False in self._serving

    def measure_age(self) -> tuple[float, bool]:
        """Return the time since the last confirmation, and whether that is exact."""
        return self._measure_since(self._confirmed)

    def _measure_since(self, moment: Moment) -> tuple[float, bool]:
        now = self._host.now()
        if moment.boot_id == now.boot_id:
            return now.uptime - moment.uptime, True
        return max(now.wall - moment.wall, now.uptime if moment.boot_id else 0.0), False

    def report_cuts(self) -> tuple[CutReport, ...]:
        """Describe its parts of cuts, newest first."""
        return tuple(
            CutReport(
                id=part.cut,
                head=part.snapshot,
                since=part.since,
                age_seconds=age,
                is_age_exact=is_exact,
            )
            for part in self._copy.parts
            if part.snapshot in self._copy.snapshots
            for age, is_exact in [self._measure_since(part.confirmed)]
        )

    async def offer_last_state(self, own_state: str = "", group: Sequence[str] = ()) -> None:
        """Make a former owner's state, or else the newest one, a head that a person can promote."""
        copy = self._copy
        if not (head := own_state or find_last_state(copy.snapshots)):
            return
        # The snapshot of unsent writes has the time of the node's return, not that of the writes.
        times = (get_time(name) for name in copy.snapshots if get_kind(name) != UNSENT)
        self._confirmed = Moment(wall=max(times, default=copy.row.created_at))
        part = CutPart(name_last_cut(group), head, 0, self._confirmed)
        await copy.save_parts((part,) if group else ())
        await copy.save(head=head, since=0, confirmed=self._confirmed)

    async def keep_replaced_head(self) -> None:
        """Keep its copy as a snapshot, if an outdated one was promoted in its place."""
        copy = self._copy
        async with copy.lock:
            entry, head = copy.row.find_standby(self._host.node_id()), copy.record.head
            if (
                entry
                and entry.keeps_head
                and entry.since != copy.record.since
                and head in copy.bases
            ):
                await copy.duplicate_snapshot(head, UNSENT + head.removeprefix(SYNC))

    def _accepts(self, hello: m.Hello, sender: str) -> bool:
        row, own = self._copy.row, self._host.node_id()
        return roles.accepts_owner(row, own, sender, hello.epoch, hello.since)

    async def end_connections(self, *, is_all: bool = False) -> None:
        """End the connections that the row does not allow any more."""
        serving = self._serving.values()
        await cancel_tasks(
            t for hello, sender, t in serving if is_all or not self._accepts(hello, sender)
        )

    async def serve(self, peer: Peer, hello: m.Hello) -> None:
        """Serve a connection of the owner; it replaces the former one of its kind."""
        while former := self._serving.get(hello.is_for_leases):
            self._check(hello, peer)
            await cancel_tasks([former[2]])
        self._check(hello, peer)
        task = asyncio.current_task()
        assert task is not None
        self._serving[hello.is_for_leases] = hello, peer.node_id, task
        try:
            await self._store_promise(LeaseRequest(held=hello.held))
            self._promise.note(hello.held, self._host.clock.monotonic())
            if not (hello.is_for_leases or self.is_ready):
                raise UnavailableError("it is not ready for snapshots yet")
            await peer.send(Text())
            await (self._grant_leases if hello.is_for_leases else self._take_rounds)(peer, hello)
        finally:
            del self._serving[hello.is_for_leases]

    def _check(self, hello: m.Hello, peer: Peer) -> None:
        if not self._accepts(hello, peer.node_id):
            raise ConflictError("it does not know this node as the owner")

    async def _store_promise(self, request: LeaseRequest) -> None:
        """Store an extension before it is granted, since the next daemon has to know it."""
        if not leases.is_valid(request):
            raise ConflictError("the lease is too long")
        record, now = self._copy.record, self._host.now()
        began = record.promised.uptime if record.promised.boot_id == now.boot_id else 0.0
        is_covered = began + record.promised_seconds >= now.uptime + request.longest
        if leases.is_extension(request.longest) and not is_covered:
            await self._copy.save(promised=now, promised_seconds=request.longest + LEASE_SECONDS)

    async def _grant_leases(self, peer: Peer, hello: m.Hello) -> None:
        while True:
            asked = (await peer.receive(m.Renew, LEASE_SECONDS)).request
            request = LeaseRequest(
                max(asked.seconds, self._host.leaving_seconds), asked.held, asked.seen
            )
            await self._store_promise(request)
            self._check(hello, peer)
            grant = self._promise.grant(request, self._host.clock.monotonic())
            await peer.send(m.Renewed(grant))
            self.granted_seconds = grant.seconds
            if self._copy.record.promised_seconds and not leases.is_extension(self.lease_seconds):
                await self._copy.save(promised=Moment(), promised_seconds=0.0)

    async def _take_rounds(self, peer: Peer, hello: m.Hello) -> None:
        copy, asked = self._copy, Moment()
        while True:
            message = await peer.receive(Message)
            if isinstance(message, m.Ask):
                asked = self._host.now()
                await self.keep_replaced_head()
                cuts = tuple(part.id for part in self.report_cuts())
                await peer.send(m.Have(tuple(sorted(copy.snapshots)), copy.record.head, cuts))
                continue
            if isinstance(message, m.Send):
                await peer.keep_alive(self._take_snapshot(peer, message))
            elif isinstance(message, m.Confirm) and asked.boot_id:
                await peer.keep_alive(self._confirm(message, hello.since, asked))
            else:
                raise UnavailableError("the node has sent an unexpected message")
            await peer.send(Text())

    async def _take_snapshot(self, peer: Peer, message: m.Send) -> None:
        copy, name = self._copy, message.snapshot
        if not is_snapshot_id(name) or name in copy.snapshots or copy.image.has(LIVE):
            raise ConflictError("it cannot take this snapshot")
        copy.pins[message.parent] += 1
        try:
            await run_blocking(copy.image.delete, name)
            if message.parent in copy.snapshots:
                await run_blocking(copy.image.prepare_parent, message.parent)
            async with contextlib.aclosing(peer.receive_stream()) as pieces:
                await self._receiver.receive(pieces)
            await run_blocking(copy.image.check_received, name)
        except RuntimeFailedError:
            await self._recover(message)
            raise
        except BaseException:
            await run_blocking(copy.image.delete, name)
            raise
        finally:
            copy.pins[message.parent] -= 1
            await run_blocking(copy.image.delete, ALIAS)
        copy.snapshots.add(name)
        if get_kind(name) != SYNC:  # `_confirm` stores the others.
            await copy.save(received=tuple(sorted(copy.snapshots)))
            self._host.changed()

    async def _recover(self, message: m.Send) -> None:
        """Delete what a transfer has left. A full copy may need the room of the former one."""
        copy = self._copy
        is_full = (await run_blocking(copy.image.measure))[1] < _FULL_BYTES
        await run_blocking(copy.image.delete, message.snapshot)
        if is_full and not message.parent and get_kind(message.snapshot) == SYNC:
            await copy.save(head="")
            async with copy.lock:
                await copy.delete_snapshots(copy.bases)
        await run_blocking(syscalls.free_deleted, copy.image.root)

    async def _confirm(self, message: m.Confirm, since: int, asked: Moment) -> None:
        copy, former = self._copy, self._copy.record
        if message.head not in copy.snapshots:
            raise ConflictError("it does not have the confirmed snapshot")
        if (message.head, since) != (former.head, former.since):
            received = tuple(sorted(copy.snapshots))
            await copy.save(head=message.head, since=since, confirmed=asked, received=received)
        self._confirmed = asked
        whole = (part for part in copy.parts if part.cut == message.whole_cut != message.cut)
        new = CutPart(message.cut, message.head, since, asked)
        await copy.save_parts((new, *whole) if message.cut else ())
        if since != former.since or not former.head or copy.row.successor:
            self._host.changed()
        async with copy.lock:
            kept = {message.head, *message.bases, *(part.snapshot for part in copy.parts)}
            await copy.delete_snapshots(set(copy.bases) - kept)
