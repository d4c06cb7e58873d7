"""Keeps the output of a container from filling the node's disk.

Without free space nothing works on a node: containers cannot be created, their output and exit
codes are lost, and a manager cannot store a change. An endless output without a limit gets there in
minutes. So before builds are rejected, the largest log that is being written loses its older
half, again and again, until there is room. What becomes free is a hole in the file: so the monitor
need not be told, and readers skip it (`reader`).

Logs that nobody writes are left alone, and so is everything while another program fills the disk
and no log is large.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import structlog

from disk import jobthread
from proto.clock import Clock
from proto.errors import reason_of
from proto.ids import ContainerID
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux import syscalls
from worker.runtime.logs.logpaths import paths
from worker.runtime.logs.size_limits import (
    LogUse,
    cut_threshold_bytes,
    free_bytes_wanted,
    holes_of,
    log_to_shorten,
    seconds_until_short,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_BLOCK_BYTES = 512
"""The unit of `st_blocks`."""
_NOTHING_TO_DO_SECONDS = 1.0
# How often the daemon's own log has that a container's was shortened.
_TOLD_SECONDS = 60.0


class LogGuard:
    """Watches the free space of the disk with the containers' logs."""

    def __init__(self, root: Path, clock: Clock) -> None:
        """Begin without containers; `root` is on their disk."""
        self._root = root
        self._clock = clock
        self._directories: dict[ContainerID, Path] = {}
        self._task: asyncio.Task[None] | None = None
        self._told: dict[ContainerID, float] = {}

    def add(self, container_id: ContainerID, directory: Path) -> None:
        """Include the log of a container, which runs; this needs a running event loop."""
        self._directories[container_id] = directory
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._keep())

    def remove(self, container_id: ContainerID) -> None:
        """Leave out a container's log from now on."""
        self._directories.pop(container_id, None)
        self._told.pop(container_id, None)

    async def close(self) -> None:
        """Stop watching."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    async def _keep(self) -> None:
        """Look at the disk the more often the less space is free, as long as containers run."""
        while self._directories:
            found = os.statvfs(self._root)
            total, free = found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize
            wanted = free_bytes_wanted(total)
            pause = seconds_until_short(free, cut_threshold_bytes(total))
            if not pause and not await jobthread.begin(partial(self._make_room, wanted)):
                pause = _NOTHING_TO_DO_SECONDS
            await asyncio.sleep(pause)

    def _make_room(self, wanted_bytes: int) -> bool:
        """Shorten one log; return False if there is none to shorten. This blocks."""
        now, directories = self._clock.wall(), dict(self._directories)
        uses = [_use_of(container_id, path) for container_id, path in directories.items()]
        chosen = log_to_shorten(uses, wanted_bytes, now)
        if chosen is None:
            return False
        try:
            for newest in _logs_in(directories[chosen]):
                _shorten(newest)
        except OSError as error:
            log.warning("log_not_shortened", container_id=chosen, error=reason_of(error))
            return False
        if now > self._told.get(chosen, 0.0) + _TOLD_SECONDS:
            self._told = {**self._told, chosen: now}
            log.warning(
                "log_shortened",
                container_id=chosen,
                reason="the disk was almost full, and no other container wrote a larger log",
                remedy="give the container a limit, such as --log-opt max-size=100m",
            )
        return True


def _use_of(container_id: ContainerID, directory: Path) -> LogUse:
    """Measure a container's log, which may be gone."""
    found: list[os.stat_result] = []
    for newest in _logs_in(directory):
        with _opened(newest) as files:
            found += [os.fstat(descriptor) for descriptor in files]
    return LogUse(
        container_id,
        sum(one.st_blocks for one in found) * _BLOCK_BYTES,
        max((one.st_mtime for one in found), default=0.0),
    )


def _logs_in(directory: Path) -> tuple[Path, Path]:
    """Return the newest files of a container's log and of its copy, which most do not have."""
    container = ContainerDirectory(directory, directory)
    return container.log, container.json_log


def _shorten(newest: Path) -> None:
    """Free the older half of a log. A rotation meanwhile only renames its files."""
    with _opened(newest) as files:
        found = [os.fstat(descriptor) for descriptor in files]
        sizes = [(one.st_size, min(one.st_size, one.st_blocks * _BLOCK_BYTES)) for one in found]
        for descriptor, end in zip(files, holes_of(sizes), strict=True):
            if end:
                syscalls.punch_hole(descriptor, end)


@contextlib.contextmanager
def _opened(newest: Path) -> Iterator[list[int]]:
    """Open the files of a log for reading and writing, oldest first."""
    files: list[int] = []
    try:
        with contextlib.suppress(FileNotFoundError):
            for path in paths(newest.parent, newest.name):
                # A rotation may just have renamed it.
                with contextlib.suppress(FileNotFoundError):
                    files.append(os.open(path, os.O_RDWR | os.O_CLOEXEC))
        yield files
    finally:
        for descriptor in files:
            os.close(descriptor)
