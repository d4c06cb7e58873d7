"""Runs a job in a child process, in a scratch directory that is removed afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from manager.controllers.scanning.jobs import (
    FAILURE,
    JOB,
    NICENESS,
    RESULT,
    Failure,
    Job,
    Limits,
    limits_of,
)
from proto.errors import (
    InvalidError,
    ResourceExhaustedError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
)
from proto.late import LateName
from worker.children import (
    Program,
    build_command,
    end_child,
    find_module,
    start_child,
)
from worker.images.blobs.verify import in_blob_thread
from worker.runtime.linux import spawn

if TYPE_CHECKING:
    import manager.controllers.scanning.program
else:
    manager = LateName("manager")

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

OOM_SCORE = 1000
"""When memory is short, the kernel ends a scan before any container."""

_ERRORS = {
    kind.http_status: kind for kind in (InvalidError, UnavailableError, ResourceExhaustedError)
}
_LOGGED_BYTES_MAX = 8192


def _create_directory(root: Path) -> Path:
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(dir=root))


@contextlib.asynccontextmanager
async def scratch_in(root: Path) -> AsyncIterator[Path]:
    """Provide an empty directory for the time of a block."""
    scratch = await in_blob_thread(lambda _: _create_directory(root), root)
    try:
        yield scratch
    finally:
        await asyncio.shield(asyncio.to_thread(lambda: shutil.rmtree(scratch)))


def _describe_child(scratch: Path, limits: Limits) -> tuple[Program, list[str]]:
    program = Program(
        find_module(manager.controllers.scanning.program.main),
        inherits_environment=True,
        variables={"TMPDIR": str(scratch), "SQLITE_TMPDIR": str(scratch)},
        oom_score=OOM_SCORE,
        niceness=NICENESS,
        memory_bytes=limits.memory_bytes,
        file_bytes=limits.file_bytes,
    )
    return program, [str(scratch), *map(str, limits)]


def command_for(scratch: Path, limits: Limits) -> list[str]:
    """Return the command that does the job in a directory."""
    return build_command(*_describe_child(scratch, limits))


async def _run_child(scratch: Path, limits: Limits) -> spawn.Finished:
    process = await start_child(*_describe_child(scratch, limits), stderr=asyncio.subprocess.STDOUT)
    assert process.stdout is not None
    try:
        output = b""
        while data := await process.stdout.read(_LOGGED_BYTES_MAX):
            output = (output + data)[-_LOGGED_BYTES_MAX:]
        return spawn.Finished(await process.wait(), output)
    finally:
        await end_child(process)


async def run_job(job: Job, scratch: Path, limits: Limits | None = None) -> Path:
    """Do a job, by default with the limits of its kind; return the file with its result.

    Raises:
        InvalidError: the input is damaged or too large.
        UnavailableError: a download has failed.
        ResourceExhaustedError: the disk is full, or the process has reached a limit.
    """
    limits = limits or limits_of(job)
    data = msgspec.msgpack.encode(job)
    await in_blob_thread(lambda _: (scratch / JOB).write_bytes(data), scratch)
    try:
        async with asyncio.timeout(limits.seconds):
            finished = await _run_child(scratch, limits)
    except TimeoutError:
        raise ResourceExhaustedError(f"it took more than {limits.seconds} s") from None
    if finished.code:
        raise _error_of(finished)
    return scratch / RESULT


def _error_of(finished: spawn.Finished) -> SwarmError:
    # The failure comes through a pipe, since the disk may be full.
    _, marker, text = finished.output.rpartition(FAILURE)
    if marker:
        failure = msgspec.json.decode(text, type=Failure)
        return _ERRORS.get(failure.status, RuntimeFailedError)(failure.message)
    if finished.code == -signal.SIGKILL:
        return ResourceExhaustedError("the scanner was killed, probably for lack of memory")
    log.error(
        "scanner_crashed", code=finished.code, output=finished.output.decode(errors="replace")
    )
    return RuntimeFailedError(f"the scanner exited with code {finished.code}: see the daemon's log")
