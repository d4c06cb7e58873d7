"""Restores one volume: fills a staging volume, verifies it, stops the tasks, and swaps."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import stat
from functools import partial
from pathlib import Path

from overlay.kernel.netns import uncancelled
from proto.access.collections import is_within_any
from proto.errors import ConflictError, RuntimeFailedError
from proto.ids import TaskID, container_id_of
from proto.system.paths import path_exists
from proto.system.waiting import until_first
from worker.backups import swapping
from worker.backups.activity import (
    assume_progress,
    run_on_disk,
)
from worker.backups.changes import sync_volume
from worker.backups.commands import run_command
from worker.backups.holes import dig_holes
from worker.backups.messages import RestoreBackup, StartHelper, StopHelper, name_staging_volume
from worker.backups.replaying import replay_log
from worker.backups.restic import Restic, copy_stream, count_written_bytes, restores_holes
from worker.backups.session import PROGRESS_SECONDS, Host, Session
from worker.backups.space import Destination, check_copy_fits, check_fit, watch_space
from worker.copying.volumes import UNSCHEDULED, find_obstacle, find_volume
from worker.runtime.api import Execution
from worker.volume.access import name_taken
from worker.volume.postgres import check_same_version
from worker.volume.record import Volume


async def discard_staging(host: Host, job_id: str) -> None:
    """Remove a job's staging volume once no task has it; former content in it is kept."""
    await host.wait_until_unused(name_staging_volume(job_id))
    await run_on_disk(partial(swapping.finish_swap, host.agent.volumes, job_id, host.clock.wall()))


def _find_destination(host: Host, order: RestoreBackup) -> Volume | None:
    volume = find_volume(host.agent.volumes, order.name)
    if volume is not None:
        if not is_within_any(volume.collection, order.allowed):
            raise name_taken(order.name)
        if order.must_be_new and not swapping.is_restored_by(volume, order.job_id):
            raise ConflictError(f"volume {order.name} exists: choose a new name")
        if obstacle := find_obstacle(volume):
            raise ConflictError(f"volume {order.name} cannot be filled: {obstacle}")
    return volume


async def restore_backup(session: Session, order: RestoreBackup) -> Volume:
    """Fill a volume, and return it. After an error it has its former content."""
    host, volumes = session.host, session.host.agent.volumes
    await discard_staging(host, order.job_id)
    if volumes.list_replica_ids([order.name]):
        await host.agent.gate().release_name(order.name)
    volume = _find_destination(host, order)
    if volume is not None and swapping.is_restored_by(volume, order.job_id):
        return volume
    host.check_stoppable(order.name)
    restic = session.open_restic(order.password)
    if volume is not None and volume.replica_id and host.agent.gate().owns(volume.replica_id):
        await _check_backup_fits(_describe_replica(host, volume), restic, order)
    await host.make_room(host.state_dir, order.size_bytes, order.collection)
    await fill_staging(session, restic, order, Destination(host.state_dir))
    staging = volumes.inspect(name_staging_volume(order.job_id))
    is_served = any(task.has_process for task in host.find_tasks(order.name))
    if volume is not None and is_served and not order.command:
        await run_on_disk(partial(check_same_version, staging.path, volume.path))
    await run_on_disk(partial(sync_volume, Path(staging.path)))
    if volume is not None and volume.replica_id:
        await install_in_replica(session, volume, staging, order.job_id)
        return volume
    async with session.stop_tasks(order.name):
        # Nothing is awaited from here to the exchange, so no container starts in between.
        for container in host.find_standalone(order.name):
            raise ConflictError(f"container {container.name} uses the volume: stop it first")
        volume = _find_destination(host, order) or volumes.create(
            order.name, now=host.clock.wall(), labels=order.labels, collection=order.collection
        )
        swapping.exchange_content(staging, volume, order.former_name)
    await discard_staging(host, order.job_id)
    return volume


async def fill_staging(
    session: Session, restic: Restic, order: RestoreBackup, disk: Destination
) -> None:
    """Restore a backup into its job's staging volume, without using the disk's reserve."""
    await _check_backup_fits(disk, restic, order)
    fill = _replay_dump if order.command else _fetch_files
    await until_first(fill(session, restic, order), watch_space(disk, order.size_bytes))


async def _check_backup_fits(
    destination: Destination, restic: Restic, order: RestoreBackup
) -> None:
    is_dump = bool(order.command)
    await check_fit(destination, restic, order.snapshot, order.size_bytes, is_dump=is_dump)


def _describe_replica(host: Host, volume: Volume) -> Destination:
    if not host.agent.gate().owns(volume.replica_id):
        raise ConflictError("this node does not own the volume")
    is_used = any(machine.has_process for machine in host.find_tasks(volume.name))
    return Destination(Path(volume.path), volume.name, keeps_reserve=is_used)


async def install_in_replica(
    session: Session, volume: Volume, staging: Volume, job_id: str
) -> None:
    """Make the staged files the state of a replicated volume, which keeps the former one."""
    host = session.host
    session.begin_step("copying the files into the volume")
    await check_copy_fits(_describe_replica(host, volume), Path(staging.path))
    async with contextlib.AsyncExitStack() as stack:
        with assume_progress():
            state = host.agent.gate().stage_state(volume.replica_id, Path(staging.path))
            install = await stack.enter_async_context(state)
        await stack.enter_async_context(session.stop_tasks(volume.name))

        async def switch() -> None:
            await install()
            swapping.write_receipt(volume, job_id)

        with assume_progress():  # Without the receipt, the next leader would restore it again.
            await uncancelled(switch())
    await discard_staging(host, job_id)


async def _show_writes(session: Session, restic: Restic, total_bytes: int) -> None:
    while True:
        await asyncio.sleep(PROGRESS_SECONDS)
        session.show(min(count_written_bytes(restic.pid), total_bytes), total_bytes)


async def _fetch_files(session: Session, restic: Restic, order: RestoreBackup) -> None:
    host = session.host
    staging = host.agent.volumes.create(
        name_staging_volume(order.job_id),
        now=host.clock.wall(),
        labels=UNSCHEDULED,
        collection=order.collection,
    )
    target = Path(staging.path).with_name("incoming")
    await fetch_snapshot(session, restic, order, target)
    _find_content(target).rename(staging.path)
    if order.replay is not None:
        session.committed_at = await replay_log(session, order, order.replay)


async def fetch_snapshot(
    session: Session, restic: Restic, order: RestoreBackup, target: Path
) -> None:
    """Restore and verify the files of a backup in a new directory."""
    is_sparse = await restores_holes()
    options = ("--no-lock", "--verify", *(("--sparse",) if is_sparse else ()))
    session.begin_step("fetching and verifying the files")
    await until_first(
        restic.run("restore", *options, "--target", str(target), order.snapshot),
        _show_writes(session, restic, order.size_bytes),
    )
    if not is_sparse:
        await run_on_disk(partial(dig_holes, _find_content(target)))


def _find_content(target: Path) -> Path:
    """Return the directory in a restored snapshot, or for a single file the one around it."""
    found = list(target.iterdir()) if path_exists(target) else []
    kind = stat.S_IFMT(found[0].lstat().st_mode) if len(found) == 1 else 0
    if kind == stat.S_IFDIR:
        return found[0]
    if kind != stat.S_IFREG:
        raise RuntimeFailedError("the backup does not contain a volume")
    target.chmod(0o755)
    return target


def _create_subpaths(host: Host, order: RestoreBackup) -> None:
    """Create them in the staging volume, which no container has used yet."""
    staging = host.agent.volumes.create(
        name_staging_volume(order.job_id),
        now=host.clock.wall(),
        labels=UNSCHEDULED,
        collection=order.collection,
    )
    if any(Path(staging.path).iterdir()):  # It could have links that lead out of it.
        raise ConflictError(f"volume {staging.name} is not empty")
    for subpath, user in order.subpaths.items():
        path = Path(staging.path, subpath)
        path.mkdir(mode=0o755, parents=True, exist_ok=True)
        if numbers := re.fullmatch(r"([0-9]{1,9})(?::([0-9]{1,9}))?", user):
            os.chown(path, int(numbers[1]), int(numbers[2] or 0))


async def _replay_dump(session: Session, restic: Restic, order: RestoreBackup) -> None:
    session.begin_step("starting a task on a new volume")
    if order.subpaths:
        _create_subpaths(session.host, order)
    container = container_id_of(TaskID(await session.ask(StartHelper())))

    async def send_dump(command: Execution) -> None:
        sink = command.input
        assert sink is not None

        async def copy(dump: asyncio.StreamReader) -> None:
            await copy_stream(dump, sink)

        # A command that has stopped reading has ended, and its exit code decides.
        with contextlib.suppress(ConnectionError):
            await restic.read_stream(order.snapshot, copy)
        sink.close()

    session.begin_step("running the restore command")
    await until_first(
        run_command(session.host, container, "restore", order.command, send_dump),
        _show_writes(session, restic, order.size_bytes),
    )
    session.begin_step("stopping that task")
    await session.ask(StopHelper())
    await session.host.wait_until_unused(name_staging_volume(order.job_id))
