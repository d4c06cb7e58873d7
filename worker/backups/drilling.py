"""Restores backups into scratch volumes, checks them, and removes them.

A scratch volume has an owner that is no container. So the cluster and `volume prune` ignore it,
and after a crash the next daemon removes it as an orphan.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from functools import partial
from pathlib import Path

import structlog

from proto.errors import ResourceExhaustedError, SwarmError, reason_of
from proto.ids import ContainerID, TaskID, container_id_of
from proto.parsing.names import is_volume_name
from proto.system.waiting import until_first
from proto.world import create_context
from worker.backups import messages as m
from worker.backups.activity import assume_progress, note_progress, run_on_disk
from worker.backups.commands import run_command
from worker.backups.restic import PIECE_BYTES, Restic
from worker.backups.restoring import discard_staging, fill_staging
from worker.backups.session import Host, Session
from worker.backups.space import Destination, watch_space
from worker.copying.volumes import UNSCHEDULED, find_volume
from worker.diskspace import compute_cleanup_bytes, reserve_bytes
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_OWNER = ContainerID("backup-drill")
_SEARCHED_FILES_MAX = 10_000
_REMOVAL_SECONDS_MAX = 600.0
"""How long a drill waits for copies to be removed, which then goes on without it."""


class Drills:
    """Carries out the drills of a node."""

    def __init__(self) -> None:
        """Begin without any copies."""
        self._removals: set[asyncio.Task[None]] = set()

    async def run(self, session: Session, order: m.DrillBackups) -> m.Drilled:
        """Carry out a drill. Its copies are removed even if the leader is lost."""
        await self._wait_for_removals(session)
        try:
            await _drill(session, order)
        except ResourceExhaustedError as error:
            return m.Drilled(lack=error.message)
        finally:
            removal = asyncio.create_task(
                _remove_copies(session.host, order), context=create_context()
            )
            self._removals.add(removal)
            removal.add_done_callback(self._removals.discard)
        await self._wait_for_removals(session)
        return m.Drilled()

    async def _wait_for_removals(self, session: Session) -> None:
        if self._removals:
            session.begin_step("removing the copy")
            with assume_progress():
                await asyncio.wait(self._removals, timeout=_REMOVAL_SECONDS_MAX)


async def _remove_copies(host: Host, order: m.DrillBackups) -> None:
    for copy in order.copies:
        try:
            await discard_staging(host, copy.job_id)
        except (SwarmError, OSError) as error:
            volume = m.name_staging_volume(copy.job_id)
            log.warning("staging_volume_left", volume=volume, error=reason_of(error))


def _describe_disk(state_dir: Path) -> Destination:
    """Leave so much free that the node neither warns nor removes images."""
    found = os.statvfs(state_dir)
    total = found.f_blocks * found.f_frsize
    return Destination(state_dir, margin_bytes=compute_cleanup_bytes(total) - reserve_bytes(total))


async def _drill(session: Session, order: m.DrillBackups) -> None:
    host, volumes = session.host, session.host.agent.volumes
    disk = _describe_disk(host.state_dir)
    if order.sources:
        safe = await run_on_disk(partial(_select_safe, volumes, order.sources))
        await session.ask(m.ShareMounts(safe))
    for copy in order.copies:
        scratch = volumes.create(
            m.name_staging_volume(copy.job_id),
            now=host.clock.wall(),
            labels=UNSCHEDULED,
            owner=_OWNER,
            collection=copy.collection,
        )
        restic = session.open_restic(copy.password, copy.name)
        restic.cache = Path(scratch.path).with_name("cache")
        if order.only_reads:
            await _read_dump(session, restic, copy)
        else:
            await fill_staging(session, restic, copy, disk)
    if order.check:
        await until_first(_run_check(session, order.check), watch_space(disk, 0))
        await session.ask(m.StopHelper())


async def _read_dump(session: Session, restic: Restic, copy: m.RestoreBackup) -> None:
    async def discard(dump: asyncio.StreamReader) -> None:
        while await dump.read(PIECE_BYTES):
            note_progress()

    session.begin_step("reading the dump")
    await restic.read_stream(copy.snapshot, discard)


async def _run_check(session: Session, command: str) -> None:
    session.begin_step("starting a task for the check")
    container = container_id_of(TaskID(await session.ask(m.StartCheck())))
    session.begin_step("running the check command")
    await run_command(session.host, container, "check", command, lambda _: asyncio.sleep(0))


def _select_safe(volumes: VolumeStore, sources: tuple[str, ...]) -> tuple[str, ...]:
    """Return the paths and volumes that exist here, and lead to no running program."""

    def find_path(source: str) -> Path | None:
        if source.startswith("/"):
            return Path(source)
        volume = find_volume(volumes, source) if is_volume_name(source) else None
        is_plain = volume is not None and not volume.replica_id and not volume.is_mounted
        return Path(volume.path) if volume is not None and is_plain else None

    found = ((source, find_path(source)) for source in sources)
    return tuple(source for source, path in found if path and _has_only_files(path))


def _has_only_files(path: Path) -> bool:
    """Tell whether a path has no socket, pipe or device. One that is too large may have."""
    if not path.is_dir():
        return path.is_file()
    pending, count = deque([str(path)]), 0
    while pending:
        try:
            with os.scandir(pending.popleft()) as entries:
                for entry in entries:
                    count += 1
                    is_plain = entry.is_symlink() or entry.is_file() or entry.is_dir()
                    if not is_plain or count > _SEARCHED_FILES_MAX:
                        return False
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
        except FileNotFoundError, PermissionError:
            continue  # It was just removed, or the task cannot enter it either.
    return True
