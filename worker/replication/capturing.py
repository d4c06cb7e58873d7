"""Snapshots several volumes at one moment, although each is a file system of its own.

The snapshots share a moment if no volume has changed between its own snapshot and the last one.
That is checked, not assumed. Tasks are paused only if they write to more than one of the volumes.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from proto.errors import RuntimeFailedError
from proto.system.paths import path_exists
from proto.system.waiting import run_together
from proto.world import draw_name
from worker.copying.freezer import freeze_containers, thaw_leftovers
from worker.replication.btrfs import syscalls
from worker.replication.copy import Copy, run_blocking
from worker.volume.holds import FROZEN_FILE

PAUSE_SECONDS_MAX = 10.0
_PAUSED_PASSES_MAX = 4
"""Asynchronous I/O that has begun before a pause can still change a volume."""
_PAUSES_DIRECTORY = "pauses"


def end_leftover_pauses(run_dir: Path) -> None:
    """Thaw the containers that a killed daemon has paused."""
    for directory in list((run_dir / _PAUSES_DIRECTORY).glob("*")):
        if path_exists(directory / FROZEN_FILE):
            thaw_leftovers(directory)
        shutil.rmtree(directory)


@contextlib.asynccontextmanager
async def capture_together(copies: Sequence[Copy]) -> AsyncIterator[dict[Copy, str]]:
    """Provide a pinned snapshot of each copy. They have all writes until one and the same moment.

    Raises:
        RuntimeFailedError: the volumes did not come to rest.
    """
    capture = _Capture(copies)
    try:
        if not await capture.take_unpaused():
            await capture.take_paused()
        yield capture.snapshots
    finally:
        for copy, name in capture.snapshots.items():
            copy.pins -= Counter([name])


class _Capture:
    def __init__(self, copies: Sequence[Copy]) -> None:
        self.snapshots: dict[Copy, str] = {}
        self._copies = copies

    async def _take(self, copy: Copy, *, may_create: bool = True) -> None:
        if name := await copy.capture(may_create=may_create):
            copy.pins -= Counter([self.snapshots[copy]] if copy in self.snapshots else [])
            self.snapshots[copy] = name

    async def _is_unchanged(self, copies: Sequence[Copy]) -> bool:
        for copy in copies:
            if not await run_blocking(copy.image.find_unchanged, [self.snapshots[copy]]):
                return False
        return True

    async def take_unpaused(self) -> bool:
        for copy in self._copies:
            await self._take(copy, may_create=False)
        idle = list(self.snapshots)
        changed = [copy for copy in self._copies if copy not in idle]
        if len(changed) > 1:
            return False
        if not changed:
            # A volume also looks idle if another capture has just taken its snapshot.
            return await self._is_unchanged(idle[:-1])
        await self._take(changed[0])
        return await self._is_unchanged(idle)

    async def take_paused(self) -> None:
        # What is written now need not be written during the pause.
        await run_together(*(run_blocking(syscalls.sync, copy.image.root) for copy in self._copies))
        names = ", ".join(copy.row.name for copy in self._copies)
        failure = f"cannot snapshot {names} at one moment"
        try:
            async with _pause_tasks(self._copies), asyncio.timeout(PAUSE_SECONDS_MAX):
                for _ in range(_PAUSED_PASSES_MAX):
                    await run_together(*map(self._take, self._copies))
                    if await self._is_unchanged(self._copies):
                        return
        except TimeoutError as error:
            message = f"{failure}: the disk needs more than {PAUSE_SECONDS_MAX:g} s"
            raise RuntimeFailedError(message) from error
        raise RuntimeFailedError(f"{failure}: something other than their tasks writes to them")


@contextlib.asynccontextmanager
async def _pause_tasks(copies: Sequence[Copy]) -> AsyncIterator[None]:
    host = copies[0].host
    containers = host.list_running({copy.row.name for copy in copies})
    if not containers or host.standalone is None:
        yield
        return
    directory = host.run_dir / _PAUSES_DIRECTORY / draw_name(8)
    directory.mkdir(mode=0o700, parents=True)
    try:
        runtime = host.standalone.runtime
        async with freeze_containers(runtime, containers, directory, PAUSE_SECONDS_MAX):
            yield
    finally:
        if not path_exists(directory / FROZEN_FILE):
            shutil.rmtree(directory)
