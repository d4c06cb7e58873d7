"""Freezes containers for a bounded time. They resume whatever becomes of the daemon.

Three things thaw them: the daemon; a shell that outlives it, when the daemon ends or hangs past the
limit; and, if both were killed, the next daemon, by a file in the run directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from proto.ids import ContainerID
from worker.children import end_tool, start_tool
from worker.runtime.api import ConsoleRuntime
from worker.volume.holds import FROZEN_FILE

GUARD_GRACE_SECONDS = 2.0
_GUARD = (
    'trap "" TERM INT HUP PIPE; read -t "$0"; while [ "$1" ]; do echo "$2" >"$1"; shift 2; done'
)


def thaw_leftovers(run_dir: Path) -> None:
    """Thaw the containers that the file names, and remove it."""
    note = run_dir / FROZEN_FILE
    for file, value in json.loads(note.read_text()):
        with contextlib.suppress(FileNotFoundError):  # The container has ended.
            Path(file).write_text(value)
    note.unlink()


@contextlib.asynccontextmanager
async def freeze_containers(
    runtime: ConsoleRuntime, containers: Sequence[ContainerID], run_dir: Path, seconds_max: float
) -> AsyncIterator[None]:
    """Freeze containers during a block, which the caller ends within `seconds_max`.

    It waits for other pauses of these containers. Only one block at a time may use `run_dir`.
    """
    async with (
        runtime.reserve_for_pause(containers),
        _freeze_with_guard(runtime, containers, run_dir, seconds_max),
    ):
        yield


@contextlib.asynccontextmanager
async def _freeze_with_guard(
    runtime: ConsoleRuntime, containers: Sequence[ContainerID], run_dir: Path, seconds_max: float
) -> AsyncIterator[None]:
    settings = [runtime.find_thaw_setting(container) for container in containers]
    draft = run_dir / f"{FROZEN_FILE}.new"
    draft.write_text(json.dumps(settings))
    limit = f"{seconds_max + GUARD_GRACE_SECONDS:.3f}"
    words = [word for setting in settings for word in setting]
    guard = await start_tool(("bash", "-c", _GUARD, limit, *words), {}, outlives_daemon=True)
    freezing = asyncio.gather(
        *(runtime.freeze(container, is_frozen=True) for container in containers),
        return_exceptions=True,
    )
    try:
        draft.replace(run_dir / FROZEN_FILE)
        for error in filter(None, await asyncio.shield(freezing)):
            raise error
        yield
    finally:
        await asyncio.shield(_thaw(freezing, guard, run_dir))


async def _thaw(
    freezing: asyncio.Future[list[BaseException | None]],
    guard: asyncio.subprocess.Process,
    run_dir: Path,
) -> None:
    await freezing  # A thread that is still freezing would undo the thaw.
    try:
        thaw_leftovers(run_dir)
    except OSError:
        assert guard.stdin is not None
        guard.stdin.close()
        await guard.wait()
        raise
    await end_tool(guard)
