"""A node's part in a round: asks the database in a volume for its position, and reads its log.

It keeps no state. The leader's chain says what the target has.
"""

from __future__ import annotations

import os
import posixpath
from functools import partial
from pathlib import Path, PurePosixPath

import msgspec
from msgspec.structs import replace

from proto.access.collections import is_within
from proto.channel.messages import Text
from proto.databases import wal, walcommands
from proto.databases.detection import is_database_path
from proto.errors import ConflictError, RuntimeFailedError
from proto.ids import container_id_of
from proto.objects import Mount, is_job, ownership_of
from proto.parsing.names import clean_target
from proto.volumes.backups import NONCE_BYTES
from proto.world import draw_secret
from worker.backups import messages as m
from worker.backups.activity import run_on_disk
from worker.backups.commands import read_output
from worker.backups.datadirectory import DataDirectory
from worker.backups.logfiles import NO_DIGEST, LogFile, compute_digest, seal_file
from worker.backups.session import Host
from worker.backups.taking import find_content
from worker.task.machine import TaskMachine

_NO_TASK = "no task of the volume's collection is running with it"


class _Description(msgspec.Struct):
    """The output of `DESCRIBE_SERVER`."""

    system_id: int
    timeline: int
    segment_bytes: int
    major: int
    position: int
    directory: str
    tablespaces: list[str]


def _find_server(host: Host, volume: m.VolumeIdentity) -> TaskMachine | None:
    """Return the task that most likely has the database; only the volume's collection counts."""
    found = {}
    for machine, mount in host.agent.list_volume_mounts():
        if mount.source != volume.name or not (mount.may_keep_writes and machine.has_process):
            continue
        spec = machine.assignment.spec
        if is_within(ownership_of(spec.task).collection, volume.collection):
            is_other = not is_database_path(spec.task.container, mount.target)
            found[is_other, is_job(spec.mode), spec.name, machine.task_id] = machine
    return found[min(found)] if found else None


def _locate(mounts: list[Mount], name: str, path: str) -> str:
    """Return where a volume has a path of the container."""
    above = [one for one in mounts if PurePosixPath(path).is_relative_to(clean_target(one.target))]
    mount = max(above, key=lambda one: len(clean_target(one.target)), default=None)
    if mount is None or mount.source != name:
        raise ConflictError(f"PostgreSQL has files outside of the volume, in {path}")
    below = posixpath.relpath(path, clean_target(mount.target))
    return posixpath.normpath(posixpath.join(mount.volume_subpath, below))


async def ask_database(host: Host, order: m.AskDatabase) -> m.DatabaseState:
    """Return the database's position, and have it keep the log that the target lacks."""
    path, name = find_content(host, order.volume), order.volume.name
    if (machine := _find_server(host, order.volume)) is None:
        return await _read_stopped(path, order)
    container = container_id_of(machine.task_id)
    output = await read_output(host, container, "query", walcommands.DESCRIBE_SERVER)
    try:
        found = msgspec.json.decode(output, type=_Description, strict=False)
    except msgspec.DecodeError:
        raise RuntimeFailedError("psql has not described the server") from None
    mounts = [mount for own, mount in host.agent.list_volume_mounts() if own is machine]
    for folder in (f"{found.directory}/{wal.WAL_FOLDER}", *found.tablespaces):
        _locate(mounts, name, posixpath.join(found.directory, folder))
    state = m.DatabaseState(
        task_id=machine.task_id,
        system_id=found.system_id % 2**64,
        timeline=found.timeline,
        segment_bytes=found.segment_bytes,
        major=found.major,
        directory=_locate(mounts, name, found.directory),
        position=found.position,
    )
    state.check()
    stored = min(order.chain.position, state.position) if order.chain else state.position
    disk = await run_on_disk(partial(os.statvfs, path))
    hold = walcommands.build_hold(
        wal.find_segment_start(stored, state.segment_bytes), disk.f_bavail * disk.f_frsize
    )
    await read_output(host, container, "query", hold)
    return state


async def _read_stopped(path: Path, order: m.AskDatabase) -> m.DatabaseState:
    """The commits of a server's last minute need not wait for its next start."""
    chain = order.chain
    shutdown = await run_on_disk(DataDirectory(path, chain).read_shutdown) if chain else None
    if chain is None or shutdown is None or shutdown.system_id != chain.system_id:
        raise ConflictError(_NO_TASK)
    return m.DatabaseState(
        task_id="",
        system_id=chain.system_id,
        timeline=shutdown.timeline,
        segment_bytes=chain.segment_bytes,
        major=chain.major,
        directory=chain.directory,
        position=shutdown.position,
    )


async def read_log(host: Host, order: m.ReadLog) -> m.LogPiece:
    """Return the next file of a chain, if the volume still has the log that leads to it."""
    directory = DataDirectory(find_content(host, order.volume), order.chain)
    piece = await run_on_disk(partial(_seal_piece, directory, order, draw_secret(NONCE_BYTES)))
    machine = _find_server(host, order.volume)
    if order.task_id != (machine.task_id if machine else ""):  # The content may be another one.
        raise ConflictError("the database was started or stopped meanwhile")
    return piece


def _seal_piece(directory: DataDirectory, order: m.ReadLog, nonce: bytes) -> m.LogPiece:
    chain, end = order.chain, order.end

    def read_digest(position: int) -> str:
        tail = directory.read_log(wal.find_tail_start(position, chain.segment_bytes), position)
        return compute_digest(order.password, tail)

    piece = m.LogPiece(read_digest(end))
    log = directory.read_log(chain.position, end)
    is_joined = chain.digest in {NO_DIGEST, read_digest(chain.position)}
    if not is_joined or len(log) != end - chain.position or piece.digest != read_digest(end):
        return m.LogPiece(NO_DIGEST)
    file = LogFile(chain.id, chain.position, chain.digest, end, piece.digest, order.reached_at)
    return replace(piece, content=seal_file(file, order.password, log, nonce)) if log else piece


async def drop_slot(host: Host, order: m.DropSlot) -> Text:
    """Let the database stop keeping its log."""
    find_content(host, order.volume)
    if (machine := _find_server(host, order.volume)) is None:
        raise ConflictError(_NO_TASK)
    await read_output(host, container_id_of(machine.task_id), "query", walcommands.DROP_SLOT)
    return Text()
