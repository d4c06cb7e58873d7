"""Puts the measured memory of this node's tasks into its description."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from manager.controllers.supervisor import Supervisor
from node.workloads.resources import NodeResources
from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import TaskID
from proto.objects.memory import MemoryUse
from proto.system.backoff import grow_pause
from worker.history.recorder import Recorder

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 5.0, 60.0
"""The pause between measurements doubles while the node's tasks stay the same."""
_REST_FACTOR = 200


class MemoryWatch:
    """Measures, and reports only large changes.

    Attributes:
        reported: for the node's description; None until there is anything to say.
    """

    def __init__(
        self, resources: NodeResources, describe_now: Callable[[], Awaitable[None]], clock: Clock
    ) -> None:
        """Measure nothing yet; `describe_now` sends the node's description to the managers."""
        self.reported: MemoryUse | None = None
        self._resources = resources
        self._describe_now = describe_now
        self._clock = clock
        self._supervisor = Supervisor()

    def start(self, recorder: Recorder) -> None:
        """Begin to measure."""
        self._supervisor.start("memory", lambda: self._watch(recorder))

    async def close(self) -> None:
        """Stop."""
        await self._supervisor.stop()

    async def _watch(self, recorder: Recorder) -> None:
        known: frozenset[TaskID] = frozenset()
        pause, due_at, took = PAUSE_SECONDS_MIN, 0.0, 0.0
        while True:
            await asyncio.sleep(min(max(PAUSE_SECONDS_MIN, took * _REST_FACTOR), PAUSE_SECONDS_MAX))
            if (agent := self._resources.agent) is None:
                continue
            tasks, began = agent.healthy_tasks(), self._clock.monotonic()
            if tasks == known and began < due_at:
                continue
            pause = grow_pause(pause if tasks == known else 0, PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX)
            known, due_at = tasks, began + pause
            try:
                use, total_bytes = await recorder.measure_memory()
                took = self._clock.monotonic() - began
                if use.differs_from(self.reported or MemoryUse(), total_bytes):
                    self.reported = use
                    await self._describe_now()
            except SwarmError as error:
                log.debug("memory_not_reported", error=error.message)
