"""Rotates the log files of containers before they exceed their limit.

A container that writes nothing costs nothing: a change of its directory wakes its task. While it
writes, its file is looked at as often as its rate asks for (`size_limits`).

conmon does not rotate logs itself, but opens its file again on request. So the file is renamed
first, and then conmon gets the request. Until then it writes to the renamed file, and nothing is
lost. This happens in a thread, since the kernel may take long to delete the oldest file.

If conmon cannot create the new file, it ends, and its container with it. So this module first
creates the file, under the temporary name that conmon uses. If the disk is full, this fails, and
conmon gets no request.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec
import structlog

from disk import jobthread
from proto.clock import Clock
from proto.errors import reason_of
from proto.ids import ContainerID
from worker.runtime.api import LogConfig
from worker.runtime.conmon import CONTROL_REOPEN_LOG
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux.inotify import Watches
from worker.runtime.logs.logpaths import older_numbers
from worker.runtime.logs.size_limits import (
    PAUSE_SECONDS_MAX,
    PAUSE_SECONDS_MIN,
    LogGrowth,
    room_of,
    seconds_until_full,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_FAILED_PAUSE_SECONDS = 1.0
# Source: conmon src/ctr_logging.c, reopen_k8s_file.
_NEW_SUFFIX = ".tmp"


class _Watched(msgspec.Struct):
    """A container's log, as it was seen last.

    Attributes:
        inode: the file's, by which a new one is recognised.
        older_bytes: the size of the files before it.
        growth: None if the file was not seen yet.
        is_reopening: conmon has got a request, and has not created the new file yet. After a second
            request it would replace the new file, with its content, by another one.
        is_quiet: nothing was written between the last two looks.
    """

    directory: ContainerDirectory
    config: LogConfig
    inode: int = 0
    older_bytes: int = 0
    growth: LogGrowth | None = None
    is_reopening: bool = False
    is_quiet: bool = False

    def look(self, now: float) -> float:
        """Return how long the log can be left alone; 0 if it has to be rotated."""
        try:
            status = self.directory.log.stat()
        except FileNotFoundError:
            # Or else an earlier daemon was killed after it had renamed the file and before the
            # request.
            return PAUSE_SECONDS_MIN if self.is_reopening else 0.0
        self.is_reopening = False
        if self.growth is None or status.st_ino != self.inode:
            self.inode = status.st_ino
            self.older_bytes = _older_bytes(self.directory.log_directory, self.config.files_max)
            self.growth = LogGrowth(0, now - PAUSE_SECONDS_MAX)
        self.is_quiet = status.st_size == self.growth.size
        self.growth = self.growth.now(status.st_size, now)
        room = room_of(self.config.max_bytes, self.config.files_max, self.older_bytes)
        return seconds_until_full(self.growth, room)


class Rotator:
    """Rotates the logs of containers until they have ended."""

    def __init__(
        self,
        watches: Watches,
        clock: Clock,
        may_rotate: Callable[[ContainerID], bool] = lambda _: True,
    ) -> None:
        """Begin without logs; a log is not rotated while `may_rotate` returns False."""
        self._may_rotate = may_rotate
        self._watches = watches
        self._clock = clock
        self._tasks: dict[ContainerID, asyncio.Task[None]] = {}

    def add(
        self, container_id: ContainerID, directory: ContainerDirectory, config: LogConfig
    ) -> None:
        """Watch a container's log, if it has a limit; this needs a running event loop."""
        if config.max_bytes <= 0 or config.driver == "none" or container_id in self._tasks:
            return
        task = asyncio.create_task(self._keep(container_id, _Watched(directory, config)))
        self._tasks[container_id] = task

    async def remove(self, container_id: ContainerID) -> None:
        """Stop watching a container's log; nothing of it is changed after this."""
        task = self._tasks.pop(container_id, None)
        if task is not None:
            task.cancel()
            await asyncio.wait({task})

    async def close(self) -> None:
        """Stop watching all logs."""
        for container_id in list(self._tasks):
            await self.remove(container_id)

    async def _keep(self, container_id: ContainerID, watched: _Watched) -> None:
        """Rotate a log whenever it is full, until its monitor has ended."""
        is_failing = False
        while True:
            pause = watched.look(self._clock.monotonic())
            if pause == 0.0 and not self._may_rotate(container_id):
                await asyncio.sleep(PAUSE_SECONDS_MIN)
                continue
            try:
                if pause == 0.0:
                    await _whole(partial(rotate, watched))
                    is_failing = False
                elif watched.is_quiet or watched.is_reopening:
                    os.close(_control(watched.directory))
            except _MonitorEndedError:
                _settle(watched.directory.log)
                break
            except OSError as error:
                # It may occur every second, so it is not logged again.
                if not is_failing:
                    log.warning(
                        "log_rotation_failed", container_id=container_id, error=reason_of(error)
                    )
                is_failing = True
                pause = _FAILED_PAUSE_SECONDS
            if watched.is_quiet and not is_failing and not watched.is_reopening:
                await self._until_written(watched)
            else:
                await asyncio.sleep(pause)
        if self._tasks.get(container_id) is asyncio.current_task():
            del self._tasks[container_id]

    async def _until_written(self, watched: _Watched) -> None:
        changed = asyncio.Event()
        try:
            with self._watches.watching(watched.directory.log_directory, changed):
                # Something may have been written before the kernel watched.
                if watched.look(self._clock.monotonic()) and watched.is_quiet:
                    await changed.wait()
        except OSError:
            # The machine has no more watches to give, or the directory is being removed.
            await asyncio.sleep(PAUSE_SECONDS_MAX)


class _MonitorEndedError(Exception):
    """Nobody writes the log any more."""


async def _whole(job: partial[None]) -> None:
    """Run a job in a thread; if this is cancelled, it still ends after the job."""
    running = jobthread.begin(job)
    try:
        await asyncio.shield(running)
    except asyncio.CancelledError:
        await asyncio.wait({running})
        raise


def rotate(watched: _Watched) -> None:
    """Begin a new log file. This blocks.

    Raises:
        _MonitorEndedError: the container has ended.
        OSError: a file cannot be created or renamed.
    """
    control = _control(watched.directory)
    path = watched.directory.log
    try:
        _make_room(path)
        if path.exists():
            shift_files(path, watched.config.files_max)
        os.write(control, CONTROL_REOPEN_LOG)
        watched.is_reopening = True
    finally:
        os.close(control)


def _control(directory: ContainerDirectory) -> int:
    """Open the FIFO from which conmon reads requests."""
    try:
        return os.open(directory.control, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        raise _MonitorEndedError from error  # Nobody reads it.


def _make_room(path: Path) -> None:
    """Create the file that conmon will open, so that conmon cannot fail because of a full disk.

    Raises:
        OSError: the disk is full; conmon continues with its present file.
    """
    new = path.with_name(path.name + _NEW_SUFFIX)
    os.close(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))


def _settle(path: Path) -> None:
    """Complete what a monitor was asked for that has ended before it looked."""
    if not path.exists():
        with contextlib.suppress(FileNotFoundError):
            path.with_name(path.name + _NEW_SUFFIX).rename(path)


def shift_files(path: Path, files_max: int) -> None:
    """Rename a log to `NAME.1`, and its older files to the next numbers; drop the one too many.

    Only the files below the first free number move. So repeating an interrupted call loses none.
    """
    if files_max == 1:
        path.unlink()
        return
    taken, free = set(older_numbers(path.parent, path.name)), 1
    while free in taken and free < files_max - 1:
        free += 1
    for number in range(free - 1, 0, -1):
        with contextlib.suppress(FileNotFoundError):
            Path(f"{path}.{number}").rename(f"{path}.{number + 1}")
    path.rename(f"{path}.1")


def _older_bytes(directory: Path, files_max: int) -> int:
    """Return the size of all log files but the newest."""
    total = 0
    for number in older_numbers(directory, "log"):
        if number < files_max:
            with contextlib.suppress(FileNotFoundError):
                total += (directory / f"log.{number}").stat().st_size
    return total
