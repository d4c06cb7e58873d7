"""Keeps components running: it catches any exception, logs it, and starts the component again."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from proto.system.backoff import Backoff

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RESTART_SECONDS_FIRST = 0.2
RESTART_SECONDS_MAX = 30.0


class Supervisor:
    """Runs components in the background. One that fails is started again after a growing pause."""

    def __init__(self) -> None:
        """Begin without components."""
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def start(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Run a component until `stop`; `run` is called for each start."""
        assert name not in self._tasks
        self._tasks[name] = asyncio.create_task(_supervise(name, run), name=name)

    def is_running(self, name: str) -> bool:
        """Tell whether a component was started and not stopped."""
        return name in self._tasks

    async def stop(self, *names: str) -> None:
        """Cancel these components (all, when none is named) and wait for their end."""
        for name in names or tuple(self._tasks):
            task = self._tasks.pop(name, None)
            if task is not None:
                task.cancel()
                # `await task` would hide a cancellation of the caller itself.
                await asyncio.wait([task])


async def _supervise(name: str, run: Callable[[], Awaitable[None]]) -> None:
    backoff = Backoff(RESTART_SECONDS_FIRST, RESTART_SECONDS_MAX)
    loop = asyncio.get_running_loop()
    while True:
        started = loop.time()
        try:
            await run()
        except Exception:
            log.exception("component_failed", component=name, restart_seconds=backoff.seconds)
        else:
            return
        if loop.time() - started > RESTART_SECONDS_MAX:
            backoff.reset()
        await asyncio.sleep(backoff.next_seconds())
