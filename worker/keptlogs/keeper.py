"""The logs of a node's removed tasks: keeps them within their limits, and starts searches."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from disk import jobthread
from proto.clock import Clock
from proto.errors import RuntimeFailedError, reason_of
from worker.diskspace import measure_log_shortage
from worker.files import tree
from worker.runtime.directory import ContainerDirectory

if TYPE_CHECKING:
    from proto.sessions.keptlogs import LoggedTasks, LogSearch
    from worker.keptlogs.launching import Searches

# ruff: noqa: PLC0415 -- A node loads the rest with the first removal or search.

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_LOOK_SECONDS = 2.0
_SHOWN_SECONDS_MAX = 10.0
_EXPIRY_SECONDS = 600.0
"""How often entries are listed although none was added and the disk has room."""


class KeptLogs:
    """The kept logs of a node. Only `keep` may be called from another thread."""

    def __init__(self, root: Path, containers: Path, clock: Clock) -> None:
        """Keep logs in `root`; `containers` has the directories of the present containers."""
        self._root = root
        self._containers = containers
        self._clock = clock
        self._wake: Callable[[], object] = bool
        self._changing, self._trimming = threading.Lock(), threading.Lock()
        self._freed = (0, 0.0)
        self._size_bytes = 0
        self._searches: Searches | None = None

    def keep(self, directory: ContainerDirectory) -> None:
        """Keep the log of a container that is being removed. This blocks, and never fails."""
        from worker.keptlogs.store import add_entry

        try:
            with self._changing:
                self._size_bytes += add_entry(self._root, directory, self._clock.wall())
        except OSError as error:  # The removal may be what frees a full disk.
            log.warning("log_not_kept", container_id=directory.path.name, error=reason_of(error))
        self._wake()

    async def run(self) -> None:
        """Delete what has expired or has to give way, until cancelled."""
        changed, due_at = asyncio.Event(), 0.0
        self._wake = partial(asyncio.get_running_loop().call_soon_threadsafe, changed.set)
        try:
            while True:
                if changed.is_set() or self._clock.monotonic() >= due_at:
                    changed.clear()
                    due_at = self._clock.monotonic() + _EXPIRY_SECONDS
                    await jobthread.begin(self._trim)
                else:
                    await self.give_way()
                if not self._size_bytes:
                    await changed.wait()
                await asyncio.sleep(_LOOK_SECONDS)
        finally:
            self._wake = bool

    async def give_way(self) -> int:
        """Free what the disk lacks. Whatever else deletes data for space calls this first.

        Returns:
            How much was freed just now, which some file systems do not show yet.
        """
        if self._size_bytes and measure_log_shortage(self._root.parent) > 0:
            await jobthread.begin(self._trim)
        freed_bytes, freed_at = self._freed
        return freed_bytes if self._clock.monotonic() - freed_at < _SHOWN_SECONDS_MAX else 0

    async def make_room(self, directory: Path, missing_bytes: int, other_bytes: int) -> None:
        """Free space for a request, unless it would not fit even with `other_bytes` more."""
        if self._size_bytes and 0 < missing_bytes <= self._size_bytes + other_bytes:
            await jobthread.begin(partial(self._trim, missing_bytes, directory))

    def _trim(self, missing_bytes: int = 0, directory: Path | None = None) -> None:
        try:
            with self._trimming:
                device = self._root.stat().st_dev if self._root.exists() else None
                if device is not None and (directory or self._root).stat().st_dev == device:
                    self._delete_surplus(missing_bytes)
        except OSError as error:
            log.warning("kept_logs_not_trimmed", error=reason_of(error))

    def _delete_surplus(self, missing_bytes: int) -> None:
        from worker.keptlogs import budget, store

        with self._changing:
            store.remove_leftovers(self._root)
            entries = store.list_all(self._root)
            self._size_bytes = size_bytes = sum(entry.size_bytes for entry in entries)
        disk = os.statvfs(self._root)
        bytes_max = min(
            budget.compute_budget(disk.f_blocks * disk.f_frsize),
            size_bytes - max(missing_bytes, self._measure_missing(size_bytes)),
        )
        deleted = budget.choose_deleted(entries, self._clock.wall(), bytes_max)
        for entry in deleted:
            with self._changing:
                store.delete_entry(self._root, entry)
                self._size_bytes -= entry.size_bytes
        if deleted:
            self._freed = sum(entry.size_bytes for entry in deleted), self._clock.monotonic()
            log.info("kept_logs_deleted", tasks=len(deleted), kept_bytes=self._size_bytes)

    def _measure_missing(self, size_bytes: int) -> int:
        """Without enough inodes, half of the logs go at a time."""
        shortage = measure_log_shortage(self._root)
        return size_bytes // 2 if shortage == 1 else max(shortage, 0)

    async def clear(self) -> None:
        """Delete all logs, as the node leaves its cluster.

        Raises:
            RuntimeFailedError: some cannot be deleted.
        """

        def remove() -> None:
            with self._trimming, self._changing:
                tree.remove(self._root)
                self._size_bytes = 0

        try:
            await jobthread.begin(remove)
        except OSError as error:
            raise RuntimeFailedError(f"cannot delete {self._root}: {reason_of(error)}") from error

    async def list_tasks(self, service: str, stack: str) -> LoggedTasks:
        """Return the tasks of the services with an ID or name, or of a stack.

        Raises:
            RuntimeFailedError: the disk has failed.
        """
        from proto.sessions.keptlogs import LoggedTasks
        from worker.keptlogs.store import list_tasks

        now_ns = int(self._clock.wall() * 1e9)
        try:
            work = partial(list_tasks, self._root, self._containers, service, stack)
            return LoggedTasks(await jobthread.begin(work), now_ns)
        except OSError as error:
            raise RuntimeFailedError(f"cannot list its logs: {reason_of(error)}") from error

    def search(self, search: LogSearch, caller: str) -> AsyncGenerator[bytes]:
        """Yield the encoded batches of a search, which counts towards a caller's share."""
        from worker.keptlogs.launching import Searches

        self._searches = self._searches or Searches(self._root, self._containers)
        return self._searches.run(search, caller)
