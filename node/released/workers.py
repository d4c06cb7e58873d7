"""The released helpers of the git controller. The daemon uses `manager.reconciler` instead."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable

import structlog

from manager.store.watch import Watch
from proto.errors import SwarmError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PAUSE_SECONDS = 1.0
"""The pause after work whose result could not be stored."""


class Waker:
    """Wakes a loop when the store changes, or a task ends."""

    def __init__(self, group: asyncio.TaskGroup, watch: Watch) -> None:
        """Follow a watch in a group."""
        self.group = group
        self.event = asyncio.Event()
        group.create_task(self._follow(watch))

    async def _follow(self, watch: Watch) -> None:
        async for _ in watch:
            self.event.set()

    async def wait(self, seconds: float) -> None:
        """Return when there is news since the last call, or after a time, which may be infinite."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if math.isinf(seconds) else seconds):
                await self.event.wait()
        self.event.clear()


class Workers:
    """A limited number of tasks."""

    def __init__(self, waker: Waker, count_max: int) -> None:
        """Begin without tasks."""
        self._waker = waker
        self._count_max = count_max
        self._tasks: dict[str, tuple[str, asyncio.Task[None]]] = {}

    def start(self, key: str, work: Callable[[], Awaitable[None]], purpose: str = "") -> bool:
        """Start work unless its key has a task, or there are too many; tell whether it has."""
        if key in self._tasks or len(self._tasks) >= self._count_max:
            return False

        def forget(_task: object) -> None:
            del self._tasks[key]
            self._waker.event.set()

        task = self._waker.group.create_task(_run(key, work))
        task.add_done_callback(forget)
        self._tasks[key] = purpose, task
        return True

    def cancel_unless(self, is_wanted: Callable[[str], bool]) -> None:
        """Cancel the tasks whose purpose is no longer wanted, each once."""
        for purpose, task in self._tasks.values():
            if not task.cancelling() and not is_wanted(purpose):
                task.cancel()


async def _run(key: str, work: Callable[[], Awaitable[None]]) -> None:
    try:
        await work()
    except SwarmError as error:
        log.info("work_not_recorded", key=key, error=error.message)
        await asyncio.sleep(PAUSE_SECONDS)
