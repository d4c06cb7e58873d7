"""Serves the leader's connections: one order on each."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import assert_never
from weakref import WeakValueDictionary

import msgspec
import structlog
from msgspec.structs import replace

from disk import jobthread
from proto.channel.messages import Message, Text
from proto.channel.sockets import Channel
from proto.clock import Clock
from proto.databases.detection import is_database_path
from proto.errors import SwarmError, UnavailableError
from proto.objects import VolumeUser
from proto.objects.backups import is_bind_name
from proto.services.choices import BACKUP_LABEL
from proto.system.waiting import until_first
from proto.volumes.backuplabels import DUMP
from proto.volumes.copies import COPY_LABEL
from worker.agent import Agent
from worker.backups import messages as m
from worker.backups.binds import describe_binds, list_untied
from worker.backups.datadirectory import has_slot
from worker.backups.disks import shares_disk
from worker.backups.drilling import Drills
from worker.backups.paths import restore_path
from worker.backups.restic import find_missing_program
from worker.backups.restoring import discard_staging, restore_backup
from worker.backups.session import Attachment, Host, Session
from worker.backups.shipping import ask_database, drop_slot, read_log
from worker.backups.taking import take_backup, take_backups
from worker.copying.messages import Inventory, ListVolumes, VolumeFacts
from worker.copying.support import find_replica_obstacle
from worker.copying.volumes import find_obstacle, find_volume
from worker.diskspace import MakeRoom, make_no_room, spare_bytes
from worker.files import tree
from worker.runtime.project import copies
from worker.standalone.containers import StandaloneContainers
from worker.task.container import ANONYMOUS_LABEL
from worker.volume.record import Volume

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

MARKER_NAME = "swarm-backups.json"
_MEASURE_SECONDS_MAX = 6.0
_DECODER: msgspec.json.Decoder[m.FromLeader] = msgspec.json.Decoder(m.FromLeader)


class VolumeBackups:
    """Backs up and restores this node's volumes."""

    def __init__(
        self,
        find_agent: Callable[[], Agent | None],
        standalone: StandaloneContainers | None,
        directories: tuple[Path, Path],
        clock: Clock,
        make_room: MakeRoom = make_no_room,
    ) -> None:
        """Use the agent that the node has at each order, and its state and run directories."""
        self._find_agent = find_agent
        self._standalone = standalone
        self._directories = directories
        self._clock = clock
        self._make_room = make_room
        self._drills = Drills()
        self._awaited: dict[str, asyncio.Future[Attachment]] = {}
        # The order of a former leader may still be ending. The empty name is that of all backups.
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def serve(self, own: socket.socket) -> None:
        """Carry out the order on a socket; the work ends with the connection."""
        channel = Channel(own, _DECODER, "the leader")
        try:
            first = await channel.receive()
            if isinstance(first, m.Attach):
                await self._attach(first.token, own)
            elif isinstance(first, m.Order):
                await channel.send(await self._run(first, channel))
        except UnavailableError as error:
            log.info("backup_order_abandoned", error=error.message)

    def _find_host(self) -> Host:
        agent = self._find_agent()
        if agent is None or self._standalone is None or not agent.knows_all_containers:
            raise UnavailableError("the node's daemon is starting")
        return Host(agent, self._standalone, *self._directories, self._clock, self._make_room)

    async def _attach(self, token: str, own: socket.socket) -> None:
        arrival = self._awaited.get(token)
        if arrival is not None and not arrival.done():
            arrival.set_result(attachment := Attachment(own, asyncio.Event()))
            await attachment.is_done.wait()

    async def _run(self, order: m.Order, channel: Channel[m.FromLeader]) -> Message:
        results: list[m.Result] = []

        async def work() -> None:
            results.append(await self._carry_out(session, order))

        try:
            session = Session(self._find_host(), channel, self._awaited)
            async with session.activity.measure():
                await until_first(work(), session.listen(), session.send_progress())
        except (SwarmError, OSError) as error:
            return m.describe_failure(error)
        return results[0]

    async def _carry_out(self, session: Session, order: m.Order) -> m.Result:  # noqa: C901, PLR0911, PLR0912 -- one for each order
        host = session.host
        match order:
            case ListVolumes():
                return await _take_inventory(host, order)
            case m.ReadMarker():
                return Text(await jobthread.begin(Path(order.path, MARKER_NAME).read_text))
            case m.UpgradeData() | m.ReturnData() | m.FinishUpgrade() | m.SetPassword():
                return Text(await self._change_database(session, order))
            case m.TakeBackup():
                # A dump interrupts no task, and its command must not hold up other teams.
                turn = contextlib.nullcontext() if order.method == DUMP else self._lock("")
                async with turn, self._lock(order.name):
                    return await take_backup(session, order)
            case m.TakeBackups():
                async with contextlib.AsyncExitStack() as locks:
                    for name in ("", *(part.name for part in order.orders)):
                        await locks.enter_async_context(self._lock(name))
                    return await take_backups(session, order)
            case m.RestoreBackup() if is_bind_name(order.name):
                async with self._lock(order.name):
                    return await restore_path(session, order)
            case m.RestoreBackup():
                async with self._lock(order.name), self._lock(m.name_staging_volume(order.job_id)):
                    volume = await restore_backup(session, order)
                has_former = find_volume(host.agent.volumes, order.former_name) is not None
                return m.Restored(
                    _describe(volume, ()), has_former, committed_at=session.committed_at
                )
            case m.DrillBackups():
                return await self._drills.run(session, order)
            case m.AskDatabase():
                return await ask_database(host, order)
            case m.ReadLog():
                return await read_log(host, order)
            case m.DropSlot():
                return await drop_slot(host, order)
            case m.DiscardStaging():
                async with self._lock(m.name_staging_volume(order.job_id)):
                    await discard_staging(host, order.job_id)
                return Text()
            case _:
                assert_never(order)

    async def _change_database(self, session: Session, order: m.DatabaseOrder) -> str:
        from worker.backups import scripts, upgrading  # noqa: PLC0415 -- backups need neither

        if isinstance(order, m.SetPassword):
            await scripts.set_password(session.host, order)
            return ""
        async with self._lock(order.former_name):
            if isinstance(order, m.FinishUpgrade):
                return str(await upgrading.finish_upgrade(session.host, order))
            async with self._lock(order.name):
                if isinstance(order, m.ReturnData):
                    await upgrading.return_data(session, order)
                else:
                    await upgrading.upgrade_data(session, order)
        return ""

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())


async def _take_inventory(host: Host, order: ListVolumes) -> Inventory:
    volumes = await jobthread.begin(partial(_list_with_data, host))
    databases = {
        mount.source
        for machine, mount in host.agent.list_volume_mounts()
        if is_database_path(machine.assignment.spec.task.container, mount.target)
    }
    found = [volume for volume in volumes if volume.name in databases and not find_obstacle(volume)]
    slots = await jobthread.begin(lambda: {v.name for v in found if has_slot(Path(v.path))})
    inventory = _list_volumes(host, volumes, slots)
    if order.measured:
        paths = {v.name: v.path for v in volumes if v.name in order.measured and not v.is_mounted}
        sizes = await _measure(paths)
        spare = spare_bytes(host.state_dir)
        measured = (
            replace(facts, used_bytes=sizes.get(facts.name), spare_bytes=spare)
            for facts in inventory.volumes
        )
        inventory = replace(inventory, volumes=tuple(measured))
    if order.paths:
        untied = partial(list_untied, order.paths, host.state_dir)
        inventory = replace(inventory, untied=await jobthread.begin(untied))
    if order.target:
        data = [str(host.state_dir), *order.paths]
        data += [v.path for v in volumes if v.is_local and not v.reaches_host]
        is_shared = await jobthread.begin(partial(shares_disk, order.target, data))
        inventory = replace(inventory, is_target_on_data_disk=is_shared)
    return inventory


async def _measure(paths: Mapping[str, str]) -> dict[str, int]:
    """Return the sizes that are known in time; the leader does not wait for millions of files."""
    walks = {
        n: asyncio.create_task(asyncio.to_thread(tree.size_bytes, p)) for n, p in paths.items()
    }
    if walks:
        await asyncio.wait(walks.values(), timeout=_MEASURE_SECONDS_MAX)
    return {name: walk.result() for name, walk in walks.items() if not walk.cancel()}


def _describe(volume: Volume, users: tuple[VolumeUser, ...]) -> VolumeFacts:
    return VolumeFacts(
        name=volume.name,
        created_at=volume.created_at,
        collection=volume.collection,
        labels=volume.labels,
        users=users,
        obstacle=find_obstacle(volume),
        is_replicated=bool(volume.replica_id),
    )


def _list_with_data(host: Host) -> list[Volume]:
    return [volume for volume in host.agent.volumes.all() if not _is_unwritten_copy(volume)]


def _is_unwritten_copy(volume: Volume) -> bool:
    """Such a copy has only files that are in the cluster's state. In doubt it is backed up."""
    with contextlib.suppress(OSError):
        return COPY_LABEL in volume.labels and not copies.holds_data(volume.path)
    return False


def _list_volumes(host: Host, volumes: list[Volume], slots: set[str]) -> Inventory:
    users: dict[str, set[tuple[str, int, str]]] = {}
    for machine, mount in host.agent.list_volume_mounts():
        task = machine.assignment.task
        users.setdefault(mount.source, set()).add((task.service_id, task.slot, mount.target))
    containers, writers = host.standalone.summaries(), dict[str, list[str]]()
    for container in containers:
        for mount in container.mounts:
            if mount.type == "volume" and mount.may_keep_writes:
                writers.setdefault(mount.source, []).append(container.name)
    obstacle = find_replica_obstacle()

    def describe(volume: Volume) -> VolumeFacts:
        own = msgspec.convert(sorted(users.get(volume.name, ())), tuple[VolumeUser, ...])
        names = tuple(sorted(writers.get(volume.name, ())))
        facts = replace(_describe(volume, own), has_slot=volume.name in slots)
        return replace(facts, replica_obstacle=obstacle, containers=names)

    named = (
        volume
        for volume in volumes
        if not volume.owner and ANONYMOUS_LABEL not in volume.labels
        if not volume.replica_id or host.agent.gate().owns(volume.replica_id)
    )
    anonymous = (
        volume
        for volume in volumes
        if volume.owner or ANONYMOUS_LABEL in volume.labels
        if volume.name in writers and BACKUP_LABEL in volume.labels
    )
    others = (*map(describe, anonymous), *describe_binds(containers))
    return Inventory(tuple(map(describe, named)), find_missing_program("restic"), others)
