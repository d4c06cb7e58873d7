"""Runs blocking jobs in threads, so that a slow disk does not block the event loop.

`JobThread` runs jobs in the order in which they were submitted, and their results reach the event
loop in the same order. A `ThreadPoolExecutor` with one thread would do the same, but hands each job
over twice more often; a sync of a fast disk takes only 0.1 ms, so that this would be noticeable.

`begin` runs a single job in a thread of its own, which may hang or change its namespaces.
"""

from __future__ import annotations

import _thread
import asyncio
import queue
import threading
from collections.abc import Callable

import structlog

from proto.errors import reason_of
from proto.system.machine import start_thread
from proto.world import external

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


# In a thread of `begin`: what `afterwards` was given there.
_LATER = threading.local()


@external
def afterwards(work: Callable[[], None]) -> None:
    """Do something when the present job's result has been handed over, in the job's own thread.

    Outside of a job of `begin` it is done in a new thread.
    """
    later: list[Callable[[], None]] | None = getattr(_LATER, "work", None)
    if later is None:
        _thread.start_new_thread(work, ())
    else:
        later.append(work)


@external
def begin[T](job: Callable[[], T]) -> asyncio.Future[T]:
    """Run a job in a thread of its own, which ends with it; return the future of its result.

    The thread neither ends when the future is cancelled, nor keeps the program from ending.
    `threading.Thread.start` would wait until the thread runs. That takes milliseconds while other
    threads compute, and the event loop would stand still meanwhile.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def finish(result: T | None, error: BaseException | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(result)  # type: ignore[arg-type]  # None if it is T's
        else:
            future.set_exception(error)

    def work() -> None:
        later: list[Callable[[], None]] = []
        _LATER.work = later
        try:
            result, error = job(), None
        except BaseException as raised:  # noqa: BLE001 -- it goes to whoever waits
            result, error = None, raised
        try:
            loop.call_soon_threadsafe(finish, result, error)
        except RuntimeError as late:
            # The event loop was closed meanwhile.
            log.info("job_ended_late", error=reason_of(late))
        for rest in later:
            rest()

    _thread.start_new_thread(work, ())
    return future


class JobThread:
    """One thread with a queue of jobs; it belongs to one event loop."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        """Start the thread, as a daemon thread: it does not keep the process alive."""
        self._loop = loop
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = start_thread(name, self._work)

    def submit(
        self, job: Callable[[], None], report: Callable[[BaseException | None], None]
    ) -> None:
        """Queue a job; afterwards call `report` on the event loop with its exception, or None."""

        def work() -> None:
            error: BaseException | None = None
            try:
                job()
            except BaseException as caught:  # noqa: BLE001 -- handed to the loop, not swallowed
                error = caught
            self._loop.call_soon_threadsafe(report, error)

        self._jobs.put(work)

    async def run[T](self, job: Callable[[], T]) -> T:
        """Queue a job and return its result; the job runs even if the caller is cancelled."""
        future: asyncio.Future[T] = self._loop.create_future()
        results: list[T] = []

        def report(error: BaseException | None) -> None:
            if future.done():
                return
            if error is None:
                future.set_result(results[0])
            else:
                future.set_exception(error)

        self.submit(lambda: results.append(job()), report)
        return await future

    async def close(self) -> None:
        """Run the jobs that are queued, then end the thread."""
        await self.run(lambda: None)
        self._jobs.put(None)
        self._thread.join()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()


@external
def start_job_thread(name: str, loop: asyncio.AbstractEventLoop) -> JobThread:
    """Return a new `JobThread`."""
    return JobThread(name, loop)
