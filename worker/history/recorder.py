"""Takes a sample each minute, and answers requests. One thread does all the work, in order."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NoReturn

import msgspec
import structlog

from proto.clock import Clock
from proto.errors import UnavailableError
from proto.monitoring.history import TIERS, History, NodeStats
from proto.objects.memory import MemoryUse
from worker.history.file import HistoryFile
from worker.history.sampler import Sampler, Tasks
from worker.history.samples import subtract_requests

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


PERIOD_SECONDS = TIERS[0].step_seconds
FRESH_SECONDS = 10.0
"""A request causes a sample if the last one is older, so that charts reach the present."""
_PAUSE_SECONDS_MIN = 1.0


class Recorder:
    """The history of this node."""

    def __init__(
        self,
        file: HistoryFile,
        sampler: Sampler,
        tasks: Callable[[], Tasks],
        clock: Clock,
        requests: Callable[[], Mapping[str, tuple[int, int]]] = dict,
    ) -> None:
        """Take the parts; `tasks` and `requests` run in the event loop, and return copies."""
        self._file = file
        self._sampler = sampler
        self._tasks = tasks
        self._clock = clock
        self._requests = requests
        self._counted: Mapping[str, tuple[int, int]] = {}
        self._thread = ThreadPoolExecutor(1, "history")
        self._is_closed = False

    async def run(self) -> NoReturn:
        """Sample at the end of each minute of the wall clock, until cancelled."""
        while True:
            try:
                await self.record()
            except UnavailableError as error:
                log.warning("history_not_sampled", reason=error.message)
            pause = PERIOD_SECONDS - self._clock.wall() % PERIOD_SECONDS
            await asyncio.sleep(max(pause, _PAUSE_SECONDS_MIN))

    async def record(self, age_seconds_min: float = 0.0) -> None:
        """Take a sample and store it, unless the last one is younger than this.

        Raises:
            UnavailableError: the machine's counters cannot be read.
        """

        def sample(tasks: Tasks, counted: Mapping[str, tuple[int, int]]) -> None:
            if self._sampler.age_seconds < age_seconds_min:
                return
            taken, deployments = self._sampler.take_sample(tasks)
            if taken is not None:
                taken = taken._replace(requests=subtract_requests(self._counted, counted))
                self._counted = counted
            self._file.write(taken, deployments)

        await self._call(partial(sample, self._tasks(), self._requests()))

    async def measure(self) -> NodeStats:
        """Return what the machine uses now.

        Raises:
            UnavailableError: its counters cannot be read.
        """
        stats = await self._call(self._sampler.measure_present)
        fault = self._file.fault and f"new samples are not saved: {self._file.fault}"
        return msgspec.structs.replace(stats, warning=fault)

    async def measure_memory(self) -> tuple[MemoryUse, int]:
        """Return the present use of the machine's memory, and its size in bytes.

        Raises:
            UnavailableError: its counters cannot be read.
        """
        return await self._call(partial(self._sampler.measure_memory, self._tasks()))

    async def read(
        self, until: int, span_seconds: int, service_id: str = "", *, with_services: bool = False
    ) -> History:
        """Return the history of a service on this node, or of the machine.

        Raises:
            UnavailableError: the disk fails.
        """
        if not service_id or any(one.task.service_id == service_id for one, _ in self._tasks()):
            await self.record(FRESH_SECONDS)
        history = await self._call(
            partial(self._file.read, until, span_seconds, service_id, with_services=with_services)
        )
        stats = await self.measure()
        return msgspec.structs.replace(
            history, capacity=stats.capacity, warnings=[stats.warning] if stats.warning else []
        )

    async def read_requests(self, until: int, span_seconds: int, routes: Sequence[str]) -> History:
        """Return the requests of some routes through this node's proxy.

        Raises:
            UnavailableError: the disk fails.
        """
        if self._requests():
            await self.record(FRESH_SECONDS)
        return await self._call(partial(self._file.read_requests, until, span_seconds, routes))

    def close(self) -> None:
        """Let the thread end after the jobs that callers wait for, and refuse later ones."""
        self._is_closed = True
        self._thread.shutdown(wait=False)

    async def _call[T](self, job: Callable[[], T]) -> T:
        if self._is_closed:
            raise UnavailableError("cannot measure this node: its daemon is stopping")
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, job)
        except OSError as error:
            raise UnavailableError(f"cannot measure this node: {error}") from error
