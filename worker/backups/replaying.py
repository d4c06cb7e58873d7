"""Replays a database's log onto the backup in a staging volume, in an isolated task."""

from __future__ import annotations

import shlex
from functools import partial
from pathlib import Path

from proto.databases import wal, walcommands
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID, TaskID, container_id_of
from worker.backups import messages as m
from worker.backups.activity import run_on_disk
from worker.backups.commands import read_output
from worker.backups.datadirectory import DataDirectory
from worker.backups.logfiles import LogFile, open_file
from worker.backups.session import Session


async def replay_log(session: Session, order: m.RestoreBackup, replay: m.Replay) -> float:
    """Return the time of the last commit that was replayed, or 0. The task has then ended."""
    host, staging = session.host, m.name_staging_volume(order.job_id)
    directory = DataDirectory(Path(host.agent.volumes.inspect(staging).path), replay.chain)
    await run_on_disk(directory.create_replay_folder)
    # The first file may begin within a segment, which must not replace the backup's whole one.
    start = replay.start + -replay.start % replay.chain.segment_bytes
    await _fetch_log(session, directory, order.password, replay, start)
    committed_at = 0.0
    if await run_on_disk(partial(directory.lacks_log, start, replay.end)):
        await run_on_disk(directory.begin_replay)
        session.begin_step("starting a task for the log")
        container = container_id_of(TaskID(await session.ask(m.StartReplay())))
        session.begin_step("replaying the log")
        committed_at = await _run_server(session, container, directory, replay)
        await session.ask(m.StopHelper())
        await host.wait_until_unused(staging)
    await run_on_disk(directory.remove_replay_folder)
    return committed_at


async def _fetch_log(
    session: Session, directory: DataDirectory, password: str, replay: m.Replay, start: int
) -> None:
    def write(file: LogFile, content: bytes) -> None:
        skipped = max(start - file.start, 0)
        directory.write_log(file.start + skipped, open_file(file, password, content)[skipped:])

    session.begin_step("fetching the log")
    position = replay.start
    while position < replay.end:
        for file, content in (await session.request(m.FetchLog(position))).files:
            await run_on_disk(partial(write, file, content))
            position = file.end
        session.report(position - replay.start, replay.end - replay.start)


async def _run_server(
    session: Session, container: ContainerID, directory: DataDirectory, replay: m.Replay
) -> float:
    run = partial(read_output, session.host, container, "replay")
    owner = (await run(f"stat -Lc %u:%g {shlex.quote(replay.path)}")).strip()

    async def replay_until(moment: float) -> walcommands.Replayed:
        output = await run(walcommands.build_replay(replay.path, replay.options, moment), owner)
        if (result := walcommands.parse_replay(output)) is None:
            raise RuntimeFailedError("PostgreSQL has not replayed the log")
        return result

    if replay.moment:
        try:
            return (await replay_until(replay.moment)).committed_at
        except RuntimeFailedError as error:
            # Then the state of that moment is the one at the end of the log.
            if walcommands.NO_LATER_COMMIT not in error.message:
                raise
    result = await replay_until(0)

    def read(position: int) -> bytes:
        return directory.read_log(position, position + 4, walcommands.REPLAY_FOLDER).ljust(4, b"\0")

    # The server takes a record that it cannot read for the end of the log.
    check = partial(wal.has_replayed, result.position, replay.end, replay.chain.segment_bytes, read)
    if not await run_on_disk(check):
        raise RuntimeFailedError(
            f"PostgreSQL has stopped {replay.end - result.position} bytes before the end of the log"
        )
    return result.committed_at
