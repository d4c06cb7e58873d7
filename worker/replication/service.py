"""A node's copies: follows the leader, serves other nodes, and admits tasks."""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from pathlib import Path
from typing import assert_never

import msgspec
import structlog

from disk import jobthread
from overlay.hostfirewall.notes import note_replication_port
from overlay.kernel.netns import uncancelled
from proto.channel.messages import Failed, Message, Progress, Text
from proto.channel.sockets import Channel
from proto.errors import ConflictError, InvalidError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID, TaskID
from proto.objects import ReplicatedVolume, VolumeOrigin
from proto.system.waiting import cancel_tasks, until_first
from proto.volumes.replication import roles
from proto.volumes.replication.leases import (
    EXTENSION_SECONDS_MAX,
    LEADER,
    LEASE_SECONDS,
    RENEW_SECONDS,
    RESTART_SECONDS,
    LeaseRequest,
    is_extension,
)
from proto.volumes.replication.reports import NAME_TAKEN, CopyReport
from proto.volumes.replication.snapshots import REPLACED, format_snapshot_id
from worker.replication import messages as m
from worker.replication.capturing import end_leftover_pauses
from worker.replication.copy import Copy, run_blocking
from worker.replication.groups import Groups
from worker.replication.host import ReplicationHost
from worker.replication.image import INCOMING, CopyRecord, Image
from worker.replication.leftovers import Leftovers
from worker.replication.migrating import Migrations
from worker.replication.peers import Peer, Port
from worker.replication.records import replace_record
from worker.replication.replica import LOOK_SECONDS, Replica
from worker.replication.trashing import trash_copy
from worker.replication.trees import copy_tree
from worker.runtime.api import NEW_NAMESPACE
from worker.volume.holds import REPLICAS_DIRECTORY

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LEAVING_SECONDS_MAX = 3.0
"""How long a daemon that stops waits for its extensions."""
HANDOVER_SECONDS_MAX = 20.0
"""How long a host that shuts down waits until its volumes have moved."""
_CLOSING_SECONDS_MAX = 45.0
"""How much longer a daemon stays for a move that has stopped tasks; systemd allows 90 s in all."""
PROGRESS_SECONDS = 0.2
_ADDRESSES, _GROUPS = "addresses.json", "groups.json"
_DECODER: msgspec.json.Decoder[m.FromLeader] = msgspec.json.Decoder(m.FromLeader)


class Replication:
    """Implements `worker.volume.holds.VolumeGate`."""

    def __init__(
        self,
        host: ReplicationHost,
        firewall_table: str,
        describe_now: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Take up the stored copies; `close` must follow."""
        self._host = host
        self._groups = Groups()
        self._describe_now = describe_now
        self._directory = host.state_dir / REPLICAS_DIRECTORY
        self._firewall_table = firewall_table
        self._replicas: dict[str, Replica] = {}
        self._refusals: dict[str, CopyReport] = {}
        self._listed: frozenset[str] | None = None
        self._loaded_as = NodeID("")
        self._leftovers = Leftovers(self._directory, host.volumes)
        self._migrations = Migrations(host)
        self._steps: dict[str, asyncio.Task[object]] = {}
        self._port, self._port_error = Port(host.security, self._serve_peer), ""
        self._is_noted: bool | None = None
        self._following: asyncio.Task[object] | None = None
        self._directing, self._opening = self._groups.directing, asyncio.Lock()
        self._has_news = asyncio.Event()
        self._is_leaving = False
        end_leftover_pauses(host.run_dir)
        host.changed = self._has_news.set
        self._starting = asyncio.create_task(self._start())
        self._watching = asyncio.create_task(self._watch_membership())

    async def _start(self) -> None:
        # A node that is in no cluster has nothing to do with the copies that it once kept.
        while not self._host.node_id():  # noqa: ASYNC110 -- the lifecycle has no event for it
            await asyncio.sleep(RENEW_SECONDS / 10)
        with contextlib.suppress(FileNotFoundError):
            data = (self._directory / _ADDRESSES).read_bytes()
            self._host.addresses = msgspec.json.decode(data, type=dict[NodeID, str])
        with contextlib.suppress(FileNotFoundError):
            data = (self._directory / _GROUPS).read_bytes()
            self._groups.members = msgspec.json.decode(data, type=tuple[tuple[str, ...], ...])
        await self._load_copies()

    async def _watch_membership(self) -> None:
        await asyncio.shield(self._starting)
        described: tuple[str, ...] = ()
        while True:
            await asyncio.sleep(RENEW_SECONDS)
            try:
                await self._load_copies()
                names = self.list_left_names()
                if names != described and self._describe_now and self._host.node_id():
                    await self._describe_now()
                    described = names
            except (SwarmError, OSError) as error:
                log.debug("left_copies_not_reported", reason=reason_of(error))

    async def _load_copies(self) -> None:
        """Work on the copies of the node's present cluster, and leave all others as they are."""
        if self._loaded_as == self._host.node_id():
            return
        async with self._directing:
            if self._loaded_as == (own := self._host.node_id()):
                return
            for volume_id in list(self._replicas):
                await self._close_replica(volume_id)
            for copy_id, record in self._leftovers.read_records().items():
                try:
                    if copy_id != record.row.id:
                        self._leftovers.name_moved(copy_id, record.row)
                    elif roles.is_listed(record.row, own):
                        self._add_replica(record)
                except (SwarmError, OSError) as error:
                    log.warning("copy_not_named", volume=record.row.name, reason=reason_of(error))
            self._loaded_as, self._listed = own, None
            await self._update_port()

    def _add_replica(self, record: CopyRecord) -> None:
        copy = Copy(self._host, Image(self._directory / record.row.id), record)
        self._replicas[record.row.id] = Replica(copy, self._replicas.get, self._groups)
        self._groups.copies[record.row.id] = copy

    async def _close_replica(self, volume_id: str) -> None:
        if volume_id in self._replicas:
            del self._groups.copies[volume_id]
            await self._replicas.pop(volume_id).close()

    async def close(self) -> None:
        """Stop working. Mounts and fences stay for the next daemon."""
        await cancel_tasks(
            filter(None, (self._starting, self._watching, self._following, *self._steps.values()))
        )
        await self._port.close()
        for replica in self._replicas.values():
            await replica.close()

    async def _update_port(self) -> None:
        """Listen while this node is a standby or takes part in a migration."""
        async with self._opening:
            replicas = self._replicas.values()
            is_needed = bool(self._steps) or any(replica.standby for replica in replicas)
            is_used = is_needed or any(replica.copy.row.standbys for replica in replicas)
            try:
                if is_used != self._is_noted:
                    await run_blocking(note_replication_port, self._firewall_table, is_used)
                    self._is_noted = is_used
                if is_needed:
                    self._port.open()
                else:
                    await self._port.close()
                self._port_error = ""
            except SwarmError as error:
                self._port_error = error.message

    # --- the leader ---

    async def serve(self, own: socket.socket) -> None:
        """Serve a connection of the leader."""
        channel = Channel(own, _DECODER, "the leader")
        try:
            first = await channel.receive()
            await asyncio.shield(self._starting)
            await self._load_copies()
            if isinstance(first, m.Directions):
                await self._follow(channel, first)
            elif isinstance(first, m.FindCopies):
                found = self._leftovers.find_copies(first.name, first.new_name or first.name)
                await channel.send(m.Copies(await run_blocking(tuple, found)))
            else:
                await channel.send(await self._run_step(channel, first))
        except UnavailableError as error:
            log.debug("replication_leader_lost", reason=error.message)

    async def _follow(self, channel: Channel[m.FromLeader], directions: m.Directions) -> None:
        """Follow the newest connection's directions, and report."""
        asked: dict[int, tuple[float, dict[str, int]]] = {}
        clock = directions.clock
        await self._take_rows(directions)

        async def listen() -> None:
            nonlocal clock
            while isinstance(message := await channel.receive(), m.Directions):
                await self._take_rows(message)
                clock = message.clock
                asked_at, epochs = asked.pop(message.answers, (0.0, {}))
                for volume_id in message.grants.keys() & epochs.keys() & self._replicas.keys():
                    replica = self._replicas[volume_id]
                    if replica.owner is not None and replica.copy.row.epoch == epochs[volume_id]:
                        replica.owner.take_lease(LEADER, message.grants[volume_id], asked_at)

        async def report() -> None:
            for number in range(1, 1 << 62):
                self._has_news.clear()
                now = self._host.clock.monotonic()
                # A grant replaces the one before, so only one request may be open.
                is_open = any(now < at + LEASE_SECONDS / 2 for at, _ in asked.values())
                requests = {} if is_open else self._ask_leases()
                if requests:
                    asked.clear()
                    asked[number] = (
                        now,
                        {key: self._replicas[key].copy.row.epoch for key in requests},
                    )
                copies = self._report_copies()
                await channel.send(
                    m.Status(number=number, clock=clock, copies=copies, requests=requests)
                )
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RENEW_SECONDS):
                        await self._has_news.wait()

        former, self._following = (
            self._following,
            asyncio.create_task(until_first(listen(), report())),
        )
        following = self._following
        try:
            await cancel_tasks(filter(None, [former]))
            await asyncio.wait([following])
        finally:
            await cancel_tasks([following])
        if not following.cancelled():
            following.result()

    def _ask_leases(self) -> dict[str, LeaseRequest]:
        own = self._host.node_id()
        requests = {
            volume_id: replica.owner.ask_lease()
            for volume_id, replica in self._replicas.items()
            if replica.owner is not None and roles.needs_lease(replica.copy.row, own)
        }
        return {key: request for key, request in requests.items() if request.held < math.inf}

    def _report_copies(self) -> dict[str, CopyReport]:
        copies = {}
        for volume_id in (self._listed or frozenset()) & self._replicas.keys():
            replica = self._replicas[volume_id]
            report = replica.report()
            if replica.standby is not None and self._port_error:
                report = msgspec.structs.replace(report, error=self._port_error)
            if report.error == NAME_TAKEN and self._find_leftover(replica.copy.row.name):
                report = msgspec.structs.replace(report, has_leftover=True)
            copies[volume_id] = msgspec.structs.replace(report, is_leaving=self._is_leaving)
        return copies | self._refusals

    async def _take_rows(self, directions: m.Directions) -> None:
        if directions.rows is None:
            if self._port_error:
                await self._update_port()
            return
        # The connection may end at any moment, and a row that is stored is never taken again.
        await uncancelled(self._apply_rows(directions))

    async def _apply_rows(self, directions: m.Directions) -> None:
        assert directions.rows is not None
        async with self._directing:
            self._listed = frozenset(row.id for row in directions.rows)
            self._refusals = {}
            for row in directions.rows:
                try:
                    self._store_addresses(dict(directions.addresses))
                    self._store_groups(directions.groups)
                    await self._take_row(row)
                except (SwarmError, OSError) as error:
                    log.warning("copy_not_stored", volume=row.name, reason=reason_of(error))
                    self._refusals[row.id] = CopyReport(serial=row.serial, error=reason_of(error))
            await self._update_port()
        self._has_news.set()

    def _store_addresses(self, addresses: dict[NodeID, str]) -> None:
        if addresses != self._host.addresses:
            self._directory.mkdir(mode=0o701, exist_ok=True)
            replace_record(self._directory / _ADDRESSES, msgspec.json.encode(addresses))
            self._host.addresses = addresses

    def _store_groups(self, groups: tuple[tuple[str, ...], ...]) -> None:
        if groups != self._groups.members:
            self._directory.mkdir(mode=0o701, exist_ok=True)
            replace_record(self._directory / _GROUPS, msgspec.json.encode(groups))
            self._groups.members = groups

    async def _take_row(self, row: ReplicatedVolume) -> None:
        if not row.id.isalnum():
            raise InvalidError("the volume's ID is invalid")
        if row.id in self._replicas and self._replicas[row.id].is_deleted:
            await self._close_replica(row.id)
        own, image = self._host.node_id(), Image(self._directory / row.id)
        if row.id not in self._replicas:
            await self._prepare_directory(row, image)
            if own not in row.members:
                await run_blocking(image.destroy)
                self._refusals[row.id] = CopyReport(serial=row.serial, is_deleted=True)
                return
            record = await run_blocking(image.read_record) or CopyRecord(row=row)
            await run_blocking(image.write_record, record)
            # An empty volume must not take the place of data without a person's decision.
            if row.origin != VolumeOrigin():
                await self._set_leftover_aside(row.name, row.volume_created_at)
            self._add_replica(record)
        await self._replicas[row.id].take_row(row)

    async def _prepare_directory(self, row: ReplicatedVolume, image: Image) -> None:
        """Put the copy that a row adopts into its directory, or move a foreign one out of it."""
        own = self._host.node_id()
        if row.owner == own and row.origin is not None and row.origin.left_copy:
            if not row.origin.left_copy.isalnum():
                raise InvalidError("the copy's ID is invalid")
            await self._close_replica(row.origin.left_copy)
            await run_blocking(self._leftovers.adopt, row.origin.left_copy, row)
        stored = await run_blocking(image.read_record)
        if stored is None or (stored.row.id == row.id and roles.is_listed(stored.row, own)):
            return
        if roles.may_resume(row, stored.row, own):
            await run_blocking(self._leftovers.resume, stored, row)
        else:
            await run_blocking(self._leftovers.set_aside, row.id)

    def _find_leftover(self, name: str) -> str:
        """Return the copy that has a name although the leader does not list it; "" if none."""
        copy_ids = self._host.volumes.list_replica_ids([name])
        known = self._replicas if self._listed is None else self._listed
        return next((key for key in copy_ids if key not in known), "")

    async def _set_leftover_aside(self, name: str, created_at: float | None = None) -> None:
        # One that names this node may be unlisted only because the leader is outdated. Not so a
        # standby of a volume that was adopted since, which has kept its `created_at`.
        former = self._replicas.get(copy_id := self._find_leftover(name))
        if former and former.standby and former.copy.row.volume_created_at == created_at:
            await self._close_replica(copy_id)
        if copy_id and copy_id not in self._replicas:
            await run_blocking(self._leftovers.set_aside, copy_id)

    async def _run_step(self, channel: Channel[m.FromLeader], step: m.Step) -> Message:
        """Carry out a step of a migration; it ends with the connection, or with the next step."""
        progress = [Progress()]

        async def send_progress() -> None:
            while True:
                await channel.send(progress[0])
                await asyncio.sleep(PROGRESS_SECONDS)

        while former := self._steps.get(step.operation_id):
            await cancel_tasks([former])
            await asyncio.sleep(0)
        work = self._carry_out(step, lambda found: progress.__setitem__(0, found))
        task = self._steps[step.operation_id] = asyncio.create_task(
            until_first(work, send_progress())
        )
        try:
            await asyncio.wait([task])
        finally:
            await asyncio.shield(self._end_step(step.operation_id, task))
        if task.cancelled():
            return Failed("another leader has taken the migration over")
        error = task.exception()
        if error is not None and not isinstance(error, SwarmError | OSError):
            raise error
        return Text() if error is None else Failed(reason_of(error))

    async def _end_step(self, operation_id: str, task: asyncio.Task[object]) -> None:
        await cancel_tasks([task])
        del self._steps[operation_id]
        await self._update_port()

    async def _carry_out(self, step: m.Step, report: Callable[[Progress], None]) -> None:
        match step:
            case m.CheckTask():
                if (agent := self._host.find_agent()) is None:
                    raise UnavailableError("it runs no tasks now")
                await agent.check_task(step.assignment, step.auth, needs_image=step.needs_image)
            case m.ReceiveVolumes():
                await self._update_port()
                if self._port_error:
                    raise UnavailableError(self._port_error)
                await self._migrations.receive(step, report)
            case m.SendVolumes():
                await self._update_port()
                await self._migrations.send(step, report)
            case m.DiscardVolumes():
                await self._migrations.discard(step.operation_id, step.names, math.inf)
            case m.RetireVolumes():
                self._migrations.retire(step)
            case m.RenameVolume():
                self._migrations.rename(step)
            case _:
                assert_never(step)

    # --- other nodes ---

    async def _serve_peer(self, peer: Peer) -> None:
        first = await peer.receive(Message, LEASE_SECONDS)
        if isinstance(first, m.Transfer):
            await self._migrations.accept(peer, first.operation_id)
            return
        replica = self._replicas.get(first.volume_id) if isinstance(first, m.Hello) else None
        if replica is None or replica.standby is None or not isinstance(first, m.Hello):
            raise ConflictError("it is no standby of this volume")
        await replica.standby.serve(peer, first)

    # --- tasks ---

    async def wait_for_volumes(self, task_id: TaskID, volume_ids: Collection[str]) -> None:
        """Wait until this node owns some volumes, with their data and a lease."""

        def is_admitted() -> bool:
            return all(
                key in self._replicas and self._replicas[key].admits_tasks for key in volume_ids
            )

        self._host.waiting.add(task_id)
        try:
            for key in (key for key in volume_ids if key not in self._replicas):
                self._leftovers.refuse_mount(key, self._host.node_id())
            await _wait_until(is_admitted, math.inf)
        finally:
            self._host.waiting.discard(task_id)

    async def fence_task(
        self, task_id: TaskID, namespace: str, volume_ids: Collection[str]
    ) -> None:
        """Let a task's network work only while its volumes have leases."""
        if not namespace:
            raise InvalidError("a task on the host's network cannot mount a replicated volume")
        if namespace != NEW_NAMESPACE:
            await self._host.fences.add_task(task_id, namespace, volume_ids)

    # --- backups ---

    def owns(self, volume_id: str) -> bool:
        """Tell whether this node has the writable state of a volume."""
        return volume_id in self._replicas and self._replicas[volume_id].report().is_active

    def read_state(self, volume_id: str) -> contextlib.AbstractAsyncContextManager[Path]:
        """Provide a snapshot of a volume's present content."""
        return self._require_owned(volume_id).read_state()

    @contextlib.asynccontextmanager
    async def stage_state(
        self, volume_id: str, content: Path
    ) -> AsyncIterator[Callable[[], Awaitable[None]]]:
        """Copy a directory into a volume, and provide the function that makes it the state."""
        replica = self._require_owned(volume_id)
        copy = replica.copy

        async def install() -> None:
            async with copy.lock:
                if replica.owner is None or not replica.admits_tasks:
                    raise ConflictError("the volume is being moved or restored")
                replaced = format_snapshot_id(REPLACED, self._host.clock.wall(), "backup")
                await replica.owner.install_state(INCOMING, replaced)
            self._has_news.set()

        try:
            await copy_tree(content, await run_blocking(copy.image.begin_state, INCOMING))
            yield install
        finally:
            await run_blocking(copy.image.delete, INCOMING)

    def _require_owned(self, volume_id: str) -> Replica:
        if not self.owns(volume_id):
            raise ConflictError("this node does not own the volume")
        return self._replicas[volume_id]

    def list_left_names(self) -> tuple[str, ...]:
        """Return the names of the copies from former clusters, for the node's description."""
        return self._leftovers.list_names(self._host.node_id())

    async def release_name(self, name: str) -> None:
        """Rename a copy from a former cluster that has a name, if there is one."""
        await asyncio.shield(self._starting)
        await self._load_copies()
        async with self._directing:
            await self._set_leftover_aside(name)

    async def remove_orphan(self, volume_id: str, trashed_as: str = "") -> bool:
        """Remove a copy that the node's cluster does not have; tell whether the trash has it."""
        replica, own = self._replicas.get(volume_id), self._host.node_id()
        is_member = replica is not None and roles.is_listed(replica.copy.row, own)
        if is_member and (self._listed is None or volume_id in self._listed):
            raise ConflictError("the volume belongs to the cluster: remove it on a manager")
        await self._close_replica(volume_id)
        image, volumes = Image(self._directory / volume_id), self._host.volumes
        is_kept = bool(trashed_as) and await run_blocking(trash_copy, image, trashed_as, volumes)
        if not is_kept:
            await jobthread.begin(image.destroy)
        await self._update_port()
        return is_kept

    # --- the daemon's end ---

    async def hand_over(self, is_needed: Callable[[], bool]) -> None:
        """Ask the leader to move this node's volumes to standbys, and wait while `is_needed`."""
        owned = [replica for replica in self._replicas.values() if _is_handing_over(replica)]
        self._is_leaving = True
        self._has_news.set()
        await _wait_until(
            lambda: all(r.copy.row.successor or r.owner is None for r in owned), LEAVING_SECONDS_MAX
        )

        def is_done() -> bool:
            return not is_needed() and not any(replica.copy.row.successor for replica in owned)

        await _wait_until(is_done, HANDOVER_SECONDS_MAX)
        self._is_leaving = False
        await _wait_until(
            lambda: not any(r.copy.row.is_closed for r in owned), _CLOSING_SECONDS_MAX
        )

    async def extend_leases(
        self,
        *,
        is_shutdown: bool,
        will_lock: bool = False,
        is_needed: Callable[[], bool] = lambda: False,
    ) -> None:
        """Get and grant leases that last while this daemon is away.

        Args:
            is_shutdown: whether the host shuts down, so that its volumes move first.
            will_lock: whether the next daemon renews nothing until a person unlocks it.
            is_needed: tells whether the tasks of those volumes still need this node as a manager.
        """
        replicas = list(self._replicas.values())
        if is_shutdown:
            await _wait_until(
                lambda: not any(map(_is_handing_over, replicas)) and not is_needed(),
                HANDOVER_SECONDS_MAX,
            )
        self._host.leaving_seconds = (
            EXTENSION_SECONDS_MAX if is_shutdown or will_lock else RESTART_SECONDS
        )
        self._host.is_shutting_down = is_shutdown
        owners = [] if is_shutdown else [replica.owner for replica in replicas if replica.owner]
        for owner in owners:
            owner.renew_now()
        self._has_news.set()

        def list_leases() -> Iterable[float]:
            yield from (owner.lease_seconds for owner in owners)
            standbys = (replica.standby for replica in replicas if replica.standby)
            yield from (standby.granted_seconds for standby in standbys if standby.is_connected)

        await _wait_until(lambda: all(map(is_extension, list_leases())), LEAVING_SECONDS_MAX)


def _is_handing_over(replica: Replica) -> bool:
    links = {} if replica.owner is None else replica.owner.report_links()
    return any(not link.error for link in links.values())


async def _wait_until(is_done: Callable[[], bool], seconds: float) -> None:
    loop, pause = asyncio.get_running_loop(), LOOK_SECONDS
    began = loop.time()
    while not is_done() and loop.time() < began + seconds:  # noqa: ASYNC110 -- many causes
        await asyncio.sleep(min(max(pause, (loop.time() - began) / 50), RENEW_SECONDS / 4))
