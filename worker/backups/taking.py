"""Backs up a volume by one of the four methods, or several at one moment; see DESIGN.md."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from gotext.units import human_size
from proto.access.collections import is_within
from proto.channel.messages import Failed
from proto.errors import ConflictError, RuntimeFailedError, SwarmError
from proto.ids import ContainerID, container_id_of
from proto.objects import ownership_of
from proto.objects.backups import is_bind_name
from proto.states import TaskState
from proto.system.waiting import cancel_tasks
from proto.volumes.backuplabels import DUMP, LIMIT_LABEL, LIVE, STOP
from worker.backups import changes
from worker.backups.activity import (
    assume_progress,
    run_on_disk,
)
from worker.backups.binds import find_bind_content
from worker.backups.commands import run_command
from worker.backups.messages import (
    TOO_LARGE,
    Snapshot,
    Snapshots,
    TakeBackup,
    TakeBackups,
    VolumeIdentity,
    describe_failure,
)
from worker.backups.restic import VANISHED, Outcome, Restic, copy_stream
from worker.backups.session import LOOK_SECONDS, Host, Session
from worker.backups.space import is_larger
from worker.backups.spool import Spool
from worker.copying.freezer import freeze_containers
from worker.copying.volumes import find_obstacle
from worker.runtime.api import Execution

_MARGIN_SECONDS = 1.0
"""Covers the coarse clock of file times, and a write that has begun and not ended."""
_PAUSE_IDLE_SECONDS, _PAUSE_IDLE_SHARE = 10.0, 0.1
"""Tasks resume after this time without progress, or this share of their limit if that is more."""
_READERS_MAX = 4
"""How many volumes are read at a time while tasks are interrupted; otherwise it is one."""


async def take_backup(session: Session, order: TakeBackup) -> Snapshot:
    """Back up a volume, and return the snapshot.

    Raises:
        SwarmError: there is no snapshot that may count.
    """
    host = session.host
    content = find_content(host, order)
    if (most := order.size_bytes_max) and await run_on_disk(partial(is_larger, content, most)):
        raise ConflictError(f"{TOO_LARGE} {human_size(most)}, and nobody has agreed to that")
    restic, now = session.open_restic(order.password), host.clock.wall()
    if order.method == DUMP:
        return replace(await _save_dump(session, restic, order), taken_at=now)
    if replica_id := _find_replica_id(host, order):
        return await _save_replica(session, restic, order, replica_id)
    reader = _Reader(session, order)
    if order.method == LIVE:
        await reader.read_first()
        await reader.finish()
    else:
        now = await _save_together(session, [reader], [order.name])
    if reader.error is not None:
        raise reader.error
    assert reader.snapshot is not None
    return replace(reader.snapshot, taken_at=now)


async def take_backups(session: Session, order: TakeBackups) -> Snapshots:
    """Back up volumes at one moment. One that fails does not keep the others from it.

    Raises:
        SwarmError: the tasks could not be kept frozen or stopped, so no snapshot may count.
    """
    readers = [_Reader(session, part) for part in order.orders]
    taken_at = await _save_together(session, readers, order.wanted)
    results: dict[str, Snapshot | Failed] = {}
    for reader in readers:
        if result := (describe_failure(reader.error) if reader.error else reader.snapshot):
            results[reader.order.name] = result
    return Snapshots(taken_at, results)


async def _save_replica(
    session: Session, restic: Restic, order: TakeBackup, replica_id: str
) -> Snapshot:
    """Read a snapshot of a replicated volume. Only the method `stop` disturbs its tasks."""
    host = session.host
    async with contextlib.AsyncExitStack() as stack:
        is_stopping = order.method == STOP
        async with session.stop_tasks(order.name) if is_stopping else contextlib.nullcontext():
            with assume_progress():
                path = await stack.enter_async_context(host.agent.gate().read_state(replica_id))
            now = host.clock.wall()  # A restore relies on there being nothing later in it.
        session.begin_step("reading a snapshot")
        # A write through a memory map need not change a file's times, so all files are read.
        outcome = await restic.save_directory(path, "", session.report)
    _check_complete(outcome, may_vanish=False)
    return replace(outcome.snapshot, taken_at=now)


def _find_replica_id(host: Host, order: TakeBackup) -> str:
    return "" if is_bind_name(order.name) else host.agent.volumes.inspect(order.name).replica_id


def find_content(host: Host, order: TakeBackup | VolumeIdentity) -> Path:
    """Return the files that an order means, or raise `SwarmError` if they are not there."""
    if is_bind_name(order.name):
        return find_bind_content(order.name)
    volume = host.agent.volumes.inspect(order.name)
    if (volume.created_at, volume.collection) != (order.created_at, order.collection):
        raise ConflictError("the volume was created again, or moved to another collection")
    if obstacle := find_obstacle(volume):
        raise ConflictError(obstacle)
    return Path(volume.path)


def _check_complete(outcome: Outcome, *, may_vanish: bool) -> None:
    for reason in outcome.unread:
        if reason != VANISHED or not may_vanish:
            raise RuntimeFailedError(f"restic could not read all files: {reason}")


def _find_running(host: Host, name: str) -> list[ContainerID]:
    tasks = (container_id_of(m.task_id) for m in host.find_tasks(name) if m.has_process)
    others = (found.id for found in host.find_standalone(name) if found.state == "running")
    return sorted((*tasks, *others))


class _Reader:
    """The steps of one volume's backup, in their order. It ends with `snapshot` or `error`."""

    def __init__(self, session: Session, order: TakeBackup) -> None:
        self.order = order
        self.snapshot: Snapshot | None = None
        self.error: SwarmError | OSError | None = None
        self.is_changed = False
        self.is_late = False
        self.pause_seconds = 0.0
        self._session, self._host = session, session.host
        self._restic = session.open_restic(order.password, order.name)
        self._path = Path()
        self._replica_id = ""
        self._since_ns = 0
        self._passes: list[Outcome] = []
        self._spool: Spool | None = None

    async def attempt(self, step: Callable[[], Awaitable[None]]) -> None:
        """Take a step unless an earlier one has failed, and keep its error."""
        if self.error is None:
            try:
                await step()
            except (SwarmError, OSError) as error:
                self.error = error

    async def read_first(self) -> None:
        """Read a local volume while its tasks run."""
        host, clock = self._host, self._host.clock
        self._path = find_content(host, self.order)
        self._replica_id = _find_replica_id(host, self.order)
        if self._replica_id:
            self.is_changed = True
            return
        if self._path.is_file():  # A bind mount of one file, which is read again in any case.
            self.is_changed = True
            await self._read("")
            return
        now, started = clock.wall(), clock.monotonic()
        await run_on_disk(partial(changes.sync_volume, self._path))
        self._session.begin_step("reading the files")
        await self._read(self.order.parent)
        # The earlier of both readings, in case the clock was set back.
        since = min(now, clock.wall() - (clock.monotonic() - started)) - _MARGIN_SECONDS
        self._since_ns = int(since * 1e9)
        self.is_changed = bool(self._passes[0].unread)

    async def find_changes(self) -> None:
        """Set `is_changed` unless the first pass still has the present content."""
        if not self.is_changed:
            look = partial(changes.has_changed, self._path, self._since_ns)
            self.is_changed = await run_on_disk(look)

    async def open_spool(self, stack: contextlib.AsyncExitStack) -> None:
        """Let the second pass write to the node's disk, so that no task waits for the network."""
        if not self._replica_id:
            self._spool = await self._session.open_spool(self.order.name, stack)
            self._restic = Restic(self._host.state_dir, self.order.password, self._spool.connect)

    async def check_interruptible(self) -> None:
        """Raise what would otherwise end the interruption for all volumes."""
        find_content(self._host, self.order)
        if self.order.method == STOP:
            self._host.check_stoppable(self.order.name)

    async def capture(self, snapshots: contextlib.AsyncExitStack, free: asyncio.Semaphore) -> None:
        """While nothing writes, read the changes again, or take a replicated volume's snapshot."""
        if self._replica_id:
            state = self._host.agent.gate().read_state(self._replica_id)
            with assume_progress():
                self._path = await snapshots.enter_async_context(state)
            return
        async with free:
            await self.find_changes()
            if self._path.is_file():
                await self._read("")
            elif self.is_changed:
                await run_on_disk(partial(changes.mark_changes, self._path, self._since_ns))
                await self._read(self._passes[0].snapshot.id)

    async def finish(self) -> None:
        """Upload the second pass or read a replicated volume's snapshot, and set `snapshot`."""
        if self._spool is not None:
            self._session.begin_step("sending the changes")
            await self._spool.upload(self._session.report)
        if self._replica_id:
            self._session.begin_step("reading a snapshot")
            await self._read("")  # All files, as in `_save_replica`.
        _check_complete(self._passes[-1], may_vanish=self.is_late or self.order.method == LIVE)
        find_content(self._host, self.order)
        flaw = (
            f"its tasks resumed after {self.order.limit_seconds:g} s, before it was read: raise "
            f"the volume's label {LIMIT_LABEL}, or use a dump"
        )
        self.snapshot = replace(
            self._passes[-1].snapshot,
            added_bytes=sum(outcome.snapshot.added_bytes for outcome in self._passes),
            pause_seconds=self.pause_seconds,
            flaw=flaw if self.is_late else "",
        )

    async def _read(self, parent: str) -> None:
        report = self._session.report
        self._passes.append(await self._restic.save_directory(self._path, parent, report))


async def _save_together(
    session: Session, readers: Sequence[_Reader], wanted: Sequence[str]
) -> float:
    """Take all steps of some backups, and return the moment that they show."""

    def is_wanted() -> bool:
        return any(reader.error is None and reader.order.name in wanted for reader in readers)

    for reader in sorted(readers, key=lambda reader: reader.order.name not in wanted):
        if is_wanted():
            await reader.attempt(reader.read_first)
    # Changes are looked for after all first passes, so those without any all show this moment.
    taken_at = session.host.clock.wall()
    if not is_wanted():
        return taken_at
    for reader in readers:
        await reader.attempt(reader.find_changes)
    async with contextlib.AsyncExitStack() as snapshots:
        if any(reader.is_changed and reader.error is None for reader in readers):
            await _prepare_captures(readers, snapshots)
            if not is_wanted():
                return taken_at
            healthy = [reader for reader in readers if reader.error is None]
            taken_at = await _capture_at_rest(session, healthy, snapshots)
        for reader in readers:
            await reader.attempt(reader.finish)
    return taken_at


async def _prepare_captures(readers: Sequence[_Reader], stack: contextlib.AsyncExitStack) -> None:
    for reader in readers:
        await reader.attempt(partial(reader.open_spool, stack))
    for reader in readers:
        await reader.attempt(reader.check_interruptible)


@contextlib.asynccontextmanager
async def _pause_tasks(
    host: Host, names: Sequence[str], seconds_max: float
) -> AsyncIterator[list[ContainerID]]:
    running = sorted({container for name in names for container in _find_running(host, name)})
    async with contextlib.AsyncExitStack() as stack:
        for name in names:
            stack.enter_context(host.agent.holds.hold(name))
        if running:
            stack.enter_context(host.agent.holds.note_frozen(running))
            await stack.enter_async_context(
                freeze_containers(host.standalone.runtime, running, host.run_dir, seconds_max)
            )
        yield running


async def _capture_at_rest(
    session: Session, readers: Sequence[_Reader], snapshots: contextlib.AsyncExitStack
) -> float:
    """Interrupt all tasks once, until each volume is captured or past its limit; return when."""
    host, clock, free = session.host, session.host.clock, asyncio.Semaphore(_READERS_MAX)
    stopped = [reader.order.name for reader in readers if reader.order.method == STOP]
    paused = [reader.order.name for reader in readers if reader.order.method != STOP]
    had_users = any(_find_running(host, name) for name in (*stopped, *paused))
    longest = max(reader.order.limit_seconds for reader in readers)
    started, captures = clock.monotonic(), dict[_Reader, asyncio.Task[None]]()
    try:
        async with session.stop_tasks(*stopped) if stopped else contextlib.nullcontext():
            paused_at = clock.monotonic()
            deadlines = {
                r: (started if r.order.method == STOP else paused_at) + r.order.limit_seconds
                for r in readers
            }
            async with _pause_tasks(host, paused, longest) as frozen:
                state, taken_at = "stopped" if stopped else "paused", clock.wall()
                session.begin_step(f"reading the changes while the tasks are {state}")
                for reader in sorted(readers, key=deadlines.__getitem__):
                    step = partial(reader.capture, snapshots, free)
                    captures[reader] = asyncio.create_task(reader.attempt(step))
                late = await _wait_for_captures(session, captures, deadlines, frozen)
        for reader in readers:
            reader.is_late = reader in late
            reader.pause_seconds = clock.monotonic() - started if had_users else 0.0
        if late:
            session.begin_step("reading the rest while the tasks run")
        await asyncio.gather(*captures.values())
    finally:
        await cancel_tasks(captures.values())
    return taken_at


async def _wait_for_captures(
    session: Session,
    captures: dict[_Reader, asyncio.Task[None]],
    deadlines: dict[_Reader, float],
    frozen: list[ContainerID],
) -> list[_Reader]:
    """Wait while a capture runs within its deadline; return those that have not ended in time."""
    host, pending = session.host, list(captures)
    longest = max(reader.order.limit_seconds for reader in captures)
    idle_seconds = max(_PAUSE_IDLE_SECONDS, longest * _PAUSE_IDLE_SHARE)
    has_users = bool(frozen) or any(reader.order.method == STOP for reader in captures)
    while pending and host.clock.monotonic() < (deadline := max(deadlines[r] for r in pending)):
        await asyncio.wait([captures[reader] for reader in pending], timeout=LOOK_SECONDS)
        for reader in captures:
            _check_undisturbed(host, reader.order.name, frozen)
        # Without room for a spool, restic also rests while the leader uploads.
        idle = min(session.activity.idle_seconds, session.leader_idle_seconds)
        if has_users and idle >= idle_seconds:
            raise RuntimeFailedError(
                f"the backup target has not responded for {idle:.0f} s, so the tasks were resumed"
            )
        # If the daemon has hung past the deadline, the guard may have thawed the tasks.
        if host.clock.monotonic() < deadline:
            pending = [reader for reader in pending if not captures[reader].done()]
    return pending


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
        (not mount.may_keep_writes, machine.assignment.spec.name, machine.task_id)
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
