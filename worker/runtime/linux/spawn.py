"""Runs short programs, and waits for them in the event loop without a thread.

`subprocess.Popen` uses vfork, so the daemon's size does not matter, and closes all descriptors. The
end of the program is noticed by a pidfd. The subprocesses of asyncio need two transports each, and
a thread in conda-forge's Python.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec
import structlog

from proto.system import linux

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

KILLED_SECONDS_MAX = 2.0
_READ_BYTES = 65536


class Finished(msgspec.Struct, frozen=True):
    """The result of a program: its return code as in `Popen`, and the beginning of its output."""

    code: int
    output: bytes


async def readable(descriptor: int) -> None:
    """Return when data can be read from `descriptor`, or when it is at its end."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        loop.remove_reader(descriptor)
        if not future.done():
            future.set_result(None)

    loop.add_reader(descriptor, wake)
    try:
        await future
    finally:
        loop.remove_reader(descriptor)


async def reap(process: subprocess.Popen[bytes]) -> int:
    """Wait until a child process has ended, and return its return code."""
    code = process.poll()
    if code is not None:
        return code
    descriptor = linux.pidfd_open(process.pid)
    try:
        await readable(descriptor)
    finally:
        os.close(descriptor)
    return process.wait()


async def end(process: subprocess.Popen[bytes]) -> None:
    """Kill a child process and reap it, unless it has ended already."""
    if process.returncode is not None:
        return
    process.send_signal(signal.SIGKILL)
    try:
        async with asyncio.timeout(KILLED_SECONDS_MAX):
            await reap(process)
    except TimeoutError:
        # The process waits for a disk in the kernel. It is reaped when another program is started.
        log.warning(
            "program_not_ended", pid=process.pid, error="it was killed but is still running"
        )


def give_oom_score(
    process: subprocess.Popen[bytes] | asyncio.subprocess.Process, score: int
) -> None:
    """Set how readily the kernel ends a process that has just begun, if memory is short.

    The process inherits the daemon's score, by which it would outlive all containers. Its own
    children get the new one, so this is for programs that take a moment before they have any.
    """
    # It may have ended, and lowering a score takes CAP_SYS_RESOURCE, which a daemon in a container
    # need not have.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        Path(f"/proc/{process.pid}/oom_score_adj").write_text(str(score))


async def run(
    argv: Sequence[str],
    *,
    environment: Mapping[str, str],
    output_bytes_max: int,
    oom_score: int | None = None,
) -> Finished:
    """Run a program until it ends. Its input is empty; stdout and stderr are read together.

    With `oom_score`, the program and its children have that one, and not the daemon's.

    Output beyond `output_bytes_max` is ignored, as is output of its child processes after the
    program has ended. If the caller is cancelled, the program is killed.
    """
    read_end, write_end = os.pipe()
    try:
        process = subprocess.Popen(  # noqa: ASYNC220 -- vfork and exec: under a millisecond
            argv,
            stdin=subprocess.DEVNULL,
            stdout=write_end,
            stderr=write_end,
            env=environment,
            start_new_session=True,
        )
    except OSError:
        os.close(read_end)
        raise
    finally:
        os.close(write_end)
    if oom_score is not None:
        give_oom_score(process, oom_score)
    loop = asyncio.get_running_loop()
    kept = bytearray()

    def drain() -> None:
        if not read_available(read_end, kept, output_bytes_max):
            loop.remove_reader(read_end)

    os.set_blocking(read_end, False)
    loop.add_reader(read_end, drain)
    try:
        code = await reap(process)
        drain()
        return Finished(code, bytes(kept))
    finally:
        loop.remove_reader(read_end)
        os.close(read_end)
        await end(process)


def read_available(descriptor: int, kept: bytearray, bytes_max: int) -> bool:
    """Read all available data from a non-blocking pipe; keep `bytes_max` bytes at most in `kept`.

    Returns: False at the end of the pipe.
    """
    while True:
        try:
            data = os.read(descriptor, _READ_BYTES)
        except BlockingIOError:
            return True
        if not data:
            return False
        kept += data[: max(0, bytes_max - len(kept))]
