"""Starts a container that the runtime has created, without its process, which takes 3 to 6 ms.

The container's first process waits until somebody opens its FIFO for reading, writes a byte, and
executes the program. `runc start` reads the byte and removes the FIFO, whose absence is what tells
runc that the container is running. crun does the same the other way round.

Source: runc libcontainer `container_linux.go` (exec), `standard_init_linux.go`; crun
`src/libcrun/status.c` (libcrun_status_write_exec_fifo).
"""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path

from proto.errors import RuntimeFailedError
from worker.runtime import procfs, spawn
from worker.runtime.directory import START_FIFO, ProcessRecord

_LOOK_SECONDS = 1.0


def release_of_crun(state_directory: Path, record: ProcessRecord) -> None:
    """Let a container that crun has created execute its program; see `release`."""
    fifo = state_directory / START_FIFO
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            os.write(descriptor, b"\0")
        finally:
            os.close(descriptor)
    except OSError as error:
        if procfs.start_time(record.pid) != record.pid_started:
            raise RuntimeFailedError("cannot start an already stopped container") from error
        # Nobody reads if a former daemon started it, and was killed before it removed the FIFO.
        if error.errno != errno.ENXIO:
            raise RuntimeFailedError(f"cannot start the container: {error.strerror}") from error
    fifo.unlink(missing_ok=True)


async def release(state_directory: Path, record: ProcessRecord) -> None:
    """Let a created container execute its program.

    Args:
        state_directory: runc's directory for the container.
        record: the container's first process.

    Raises:
        RuntimeFailedError: the process has ended before its start, or the FIFO is missing.
    """
    fifo = state_directory / START_FIFO
    try:
        descriptor = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        raise RuntimeFailedError(f"cannot start the container: {error.strerror}") from error
    try:
        while not await _is_readable(descriptor):
            if procfs.start_time(record.pid) != record.pid_started:
                raise RuntimeFailedError("cannot start an already stopped container")
            if not _is_waiting(record.pid):
                break  # A former daemon started it, and was killed before it removed the FIFO.
        else:
            if not os.read(descriptor, 1):
                raise RuntimeFailedError("the container's process exited before it was started")
    finally:
        os.close(descriptor)
    fifo.unlink(missing_ok=True)


async def _is_readable(descriptor: int) -> bool:
    """Wait for data for a moment; return whether there is any."""
    try:
        async with asyncio.timeout(_LOOK_SECONDS):
            await spawn.readable(descriptor)
    except TimeoutError:
        return False
    return True


def _is_waiting(pid: int) -> bool:
    """Tell whether a process is still runc's own (`runc init`), not the container's program."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:2] == [b"init"]
    except OSError:
        return False
