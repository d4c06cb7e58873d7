"""Measures what this node's tasks use, and reports it to the leader, while that wants to know."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

import structlog

from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import ContainerID, TaskID, container_id_of
from proto.monitoring.usage import MEASURED_SECONDS, TaskUsage
from worker.runtime.api import ResourceUsage

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Measure = Callable[[ContainerID], Awaitable[ResourceUsage | None]]
"""Returns what a container uses; None if it does not run."""


async def unknown(_container_id: ContainerID) -> None:
    """Return no usage, for nodes that cannot measure it."""


class UsageMeter:
    """Measures the running tasks every few seconds."""

    def __init__(
        self,
        measure: Measure,
        running: Callable[[], Iterable[TaskID]],
        report: Callable[[Sequence[TaskUsage]], Awaitable[None]],
        clock: Clock,
    ) -> None:
        """Create the meter; `want` starts and stops it while it runs.

        Args:
            measure: returns what a container uses.
            running: returns the tasks whose containers run.
            report: sends the measurements.
            clock: measures the time between two of them.
        """
        self._usage_of = measure
        self._running = running
        self._report = report
        self._clock = clock
        self._is_wanted = asyncio.Event()
        self._before: dict[TaskID, tuple[float, int]] = {}

    def want(self, is_wanted: bool) -> None:  # noqa: FBT001 -- it is all that it says
        """Measure from now on, or stop."""
        if is_wanted:
            self._is_wanted.set()
        else:
            self._is_wanted.clear()
            self._before.clear()

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            await self._is_wanted.wait()
            try:
                if usages := await self._measure():
                    await self._report(usages)
            except SwarmError as error:
                log.debug("usage_not_reported", error=error.message)
            await asyncio.sleep(MEASURED_SECONDS)

    async def _measure(self) -> list[TaskUsage]:
        """Return what each task has used since the last measurement; a new one comes next time."""
        before, self._before = self._before, {}
        usages = []
        for task_id in list(self._running()):
            used = await self._usage_of(container_id_of(task_id))
            if used is None:
                continue
            now = self._clock.monotonic()
            self._before[task_id] = (now, used.cpu_ns)
            at, cpu_ns = before.get(task_id, (now, 0))
            if now > at:
                nano_cpus = max(round((used.cpu_ns - cpu_ns) / (now - at)), 0)
                usages.append(TaskUsage(task_id, nano_cpus, used.memory_bytes))
        return usages
