"""Backs up one volume by one of the four methods; see DESIGN.md."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from disk import jobthread
from proto.backuplabels import DUMP, LIMIT_LABEL, LIVE, STOP
from proto.collections import is_within
from proto.errors import ConflictError, RuntimeFailedError
from proto.ids import ContainerID, container_id_of
from proto.objects import ownership_of
from proto.states import TaskState
from proto.waiting import cancel_tasks
from worker.backups import changes
from worker.backups.commands import run_command
from worker.backups.freezer import freeze_containers
from worker.backups.messages import Snapshot, TakeBackup
from worker.backups.restic import Outcome, Restic, copy_stream
from worker.backups.session import LOOK_SECONDS, Host, Session
from worker.runtime.api import Execution
from worker.volumerecord import Volume

_MARGIN_SECONDS = 1.0
"""Covers the coarse clock of file times, and a write that has begun and not ended."""


def find_obstacle(volume: Volume) -> str:
    """Say why a volume cannot be backed up or restored; "" if it can."""
    if volume.replica_id:
        return ""
    if not volume.is_local:
        return f"it belongs to the plugin {volume.driver}"
    return "it has mount options" if volume.options else ""


async def take_backup(session: Session, order: TakeBackup) -> Snapshot:
    """Back up a volume, and return the snapshot.

    Raises:
        SwarmError: there is no snapshot that may count.
    """
    host = session.host
    path = _find_content(host, order)
    restic, now = session.open_restic(order.password), host.clock.wall()
    if order.method == DUMP:
        return replace(await _save_dump(session, restic, order), taken_at=now)
    if replica_id := host.agent.volumes.inspect(order.name).replica_id:
        return await _save_replica(session, restic, order, replica_id)
    started = host.clock.monotonic()
    await jobthread.begin(partial(changes.sync_volume, path))
    session.begin_step("reading the files")
    first = await restic.save_directory(path, order.parent, session.report)
    # The earlier of both readings, in case the clock was set back.
    since = min(now, host.clock.wall() - (host.clock.monotonic() - started)) - _MARGIN_SECONDS
    since_ns = int(since * 1e9)
    if order.method == LIVE:
        _check_complete(first, may_vanish=True)
        snapshot = replace(first.snapshot, taken_at=now)
    elif not first.unread and not await jobthread.begin(
        partial(changes.has_changed, path, since_ns)
    ):
        snapshot = replace(first.snapshot, taken_at=host.clock.wall())
    else:
        snapshot = await _save_at_rest(session, restic, order, first.snapshot, since_ns)
    _find_content(host, order)
    return snapshot


async def _save_replica(
    session: Session, restic: Restic, order: TakeBackup, replica_id: str
) -> Snapshot:
    """Read a snapshot of a replicated volume. Only the method `stop` disturbs its tasks."""
    host = session.host
    async with contextlib.AsyncExitStack() as stack:
        is_stopping = order.method == STOP
        async with session.stop_tasks(order.name) if is_stopping else contextlib.nullcontext():
            now = host.clock.wall()
            path = await stack.enter_async_context(host.agent.gate().read_state(replica_id))
        session.begin_step("reading a snapshot")
        # A write through a memory map need not change a file's times, so all files are read.
        outcome = await restic.save_directory(path, "", session.report)
    _check_complete(outcome, may_vanish=False)
    return replace(outcome.snapshot, taken_at=now)


def _find_content(host: Host, order: TakeBackup) -> Path:
    volume = host.agent.volumes.inspect(order.name)
    if (volume.created_at, volume.collection) != (order.created_at, order.collection):
        raise ConflictError("the volume was created again, or moved to another collection")
    if obstacle := find_obstacle(volume):
        raise ConflictError(obstacle)
    return Path(volume.path)


def _check_complete(outcome: Outcome, *, may_vanish: bool) -> None:
    errors = [line for line in outcome.unread if '"message_type":"error"' in line]
    # restic 0.14 writes the number of the error, and later ones its text.
    others = [line for line in errors if "no such file" not in line and '"Err":2}' not in line]
    if outcome.unread and (others or not errors or not may_vanish):
        reason = (others or errors or outcome.unread)[-1]
        raise RuntimeFailedError(f"restic could not read all files: {reason}")


def _find_running(host: Host, name: str) -> list[ContainerID]:
    tasks = (container_id_of(m.task_id) for m in host.find_tasks(name) if m.has_process)
    others = (found.id for found in host.find_standalone(name) if found.state == "running")
    return sorted((*tasks, *others))


@contextlib.asynccontextmanager
async def _pause_tasks(host: Host, order: TakeBackup) -> AsyncIterator[list[ContainerID]]:
    running, holds = _find_running(host, order.name), host.agent.holds
    with holds.hold(order.name), holds.note_frozen(running):
        runtime = host.standalone.runtime
        async with freeze_containers(runtime, running, host.run_dir, order.limit_seconds):
            yield running


@contextlib.asynccontextmanager
async def _stop_tasks(session: Session, order: TakeBackup) -> AsyncIterator[list[ContainerID]]:
    async with session.stop_tasks(order.name):
        yield []


async def _save_at_rest(
    session: Session, restic: Restic, order: TakeBackup, first: Snapshot, since_ns: int
) -> Snapshot:
    """Read again what has changed since the first pass, while nothing writes."""
    host, path = session.host, _find_content(session.host, order)
    had_users = bool(_find_running(host, order.name))

    async def save() -> Outcome:
        await jobthread.begin(partial(changes.mark_changes, path, since_ns))
        return await restic.save_directory(path, first.id, session.report)

    started, saving = host.clock.monotonic(), list[asyncio.Task[Outcome]]()
    rest = _stop_tasks(session, order) if order.method == STOP else _pause_tasks(host, order)
    try:
        async with rest as frozen:
            state, now = "stopped" if order.method == STOP else "paused", host.clock.wall()
            session.begin_step(f"reading the changes while the tasks are {state}")
            saving.append(asyncio.create_task(save()))
            deadline = started + order.limit_seconds
            while not saving[0].done() and host.clock.monotonic() < deadline:
                await asyncio.wait(saving, timeout=LOOK_SECONDS)
                _check_undisturbed(host, order.name, frozen)
            is_late = host.clock.monotonic() >= deadline
        seconds = host.clock.monotonic() - started
        if is_late:
            session.begin_step("reading the rest while the tasks run")
        outcome = await saving[0]
    finally:
        await cancel_tasks(saving)
    _check_complete(outcome, may_vanish=is_late)
    flaw = (
        f"its tasks resumed after {order.limit_seconds:g} s, before it was read: raise the "
        f"volume's label {LIMIT_LABEL}, or use a dump"
    )
    return replace(
        outcome.snapshot,
        taken_at=now,
        added_bytes=first.added_bytes + outcome.snapshot.added_bytes,
        pause_seconds=seconds if had_users else 0.0,
        flaw=flaw if is_late else "",
    )


def _check_undisturbed(host: Host, name: str, frozen: list[ContainerID]) -> None:
    """Give way to a container that starts, and to a task that is to stop in an orderly way."""
    is_stopping = any(
        machine.has_process and machine.assignment.task.desired_state > TaskState.RUNNING
        for machine in host.find_tasks(name)
    )
    if is_stopping or not set(_find_running(host, name)) <= set(frozen):
        raise ConflictError("a container with the volume was started or stopped meanwhile")


def _choose_task(host: Host, order: TakeBackup) -> ContainerID:
    """Return a task for the dump. Only those of the volume's collection run its commands."""
    found = (
        (mount.read_only, machine.assignment.spec.name, machine.task_id)
        for machine, mount in host.agent.list_volume_mounts()
        if mount.source == order.name
        and machine.status.state is TaskState.RUNNING
        and is_within(ownership_of(machine.assignment.spec.task).collection, order.collection)
    )
    if (chosen := min(found, default=None)) is None:
        raise ConflictError("no task of the volume's collection is running with it, for the dump")
    return container_id_of(chosen[-1])


async def _save_dump(session: Session, restic: Restic, order: TakeBackup) -> Snapshot:
    container, size = _choose_task(session.host, order), 0
    is_complete = False

    async def feed(sink: asyncio.StreamWriter) -> None:
        nonlocal is_complete

        async def copy(command: Execution) -> None:
            nonlocal size
            size = await copy_stream(command.outputs["stdout"], sink)

        await run_command(session.host, container, "dump", order.command, copy)
        if not size:
            raise RuntimeFailedError("the dump command has written nothing to its standard output")
        is_complete = True

    session.begin_step("running the dump command")
    snapshot = await restic.save_stream(feed, lambda done, _total: session.report(done, 0))
    if not is_complete or snapshot.size_bytes != size:
        raise RuntimeFailedError("restic has not stored the whole dump")
    return snapshot
