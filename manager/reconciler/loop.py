"""Runs reconcile functions when their `Schedule` says so.

A `SwarmError` or `OSError` is logged, and the run is retried. Any other exception is a bug: it ends
the loop, which its supervisor restarts. A cancelled loop ends after all its runs have ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Collection, Hashable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple

import structlog

from manager.reconciler.schedule import DONE, RETRY, Result, Schedule
from proto.errors import SwarmError, reason_of

if TYPE_CHECKING:
    from manager.store.watch import Event, Watch

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Retry(NamedTuple):
    """How a failed run is logged, and its backoff. Without `seconds_max`, that does not grow."""

    event: str
    seconds_first: float
    seconds_max: float = 0.0
    level: Literal["debug", "info", "warning"] = "warning"

    @property
    def limits(self) -> tuple[float, float]:
        """The shortest and the longest backoff."""
        return self.seconds_first, max(self.seconds_first, self.seconds_max)


def _read_time() -> float:
    return asyncio.get_running_loop().time()


class _Loop[K: Hashable]:
    def __init__(self, schedule: Schedule[K], retry: Retry) -> None:
        self._schedule = schedule
        self._retry = retry
        self._timer: asyncio.Timeout | None = None

    async def _wait(self, work: Awaitable[object] | None = None) -> float:
        """Wait until a key can start or `work` has ended, and return the time."""
        timer = asyncio.timeout_at(self._schedule.find_deadline())
        try:
            async with timer:
                self._timer = timer
                await (work or asyncio.get_running_loop().create_future())
        except TimeoutError:
            # A timer may fire early by the clock's resolution.
            return max(_read_time(), timer.when() or 0.0)
        finally:
            self._timer = None
        return _read_time()

    def _set_timer(self, deadline: float | None) -> None:
        timer = self._timer
        if timer is None or timer.expired():
            return
        # Setting a timer that is about to fire would delay it, and a stream of calls for ever.
        if (when := timer.when()) != deadline and (when is None or when > _read_time()):
            timer.reschedule(deadline)

    async def _attempt(self, reconcile: Callable[[], Awaitable[Result]], key: K) -> Result:
        try:
            return await reconcile()
        except (SwarmError, OSError) as error:
            # A key that is not an ID may hold credentials.
            fields = {"key": key} if isinstance(key, str) else {}
            getattr(log, self._retry.level)(self._retry.event, error=reason_of(error), **fields)
            if (task := asyncio.current_task()) and task.cancelling():
                raise asyncio.CancelledError from error  # Its clean-up has failed.
            return RETRY


class Reconciler(_Loop[None]):
    """Runs one function: at the start, after changes, and when it asks for it."""

    def __init__(
        self,
        reconcile: Callable[[], Awaitable[Result]],
        retry: Retry,
        *,
        pause_seconds: float = 0.0,
        is_relevant: Callable[[Sequence[Event]], bool] = bool,
    ) -> None:
        """Declare the loop.

        Args:
            reconcile: decides from the present state.
            retry: what follows a failure.
            pause_seconds: the least time between two runs, so that a burst of changes causes one.
            is_relevant: tells whether events call for a run. It gets each before the next run.
        """
        super().__init__(Schedule(*retry.limits, pause_seconds=pause_seconds), retry)
        self._reconcile = reconcile
        self._is_relevant = is_relevant
        self._is_closed = False

    def wake(self) -> None:
        """Ask for a run, because something outside the store has changed."""
        self._schedule.wake(None, _read_time())
        self._set_timer(self._schedule.find_deadline())

    async def wake_on(self, event: asyncio.Event) -> None:
        """Ask for a run whenever an event is set, until cancelled."""
        while await event.wait():
            event.clear()
            self.wake()

    async def run(self, watch: Watch | None = None, *, delay_seconds: float = 0.0) -> None:
        """Work until cancelled, the function returns `DONE`, or the watched store is closed."""
        async with watch or contextlib.nullcontext():
            now, self._is_closed = _read_time(), False
            self._schedule.wake(None, now + delay_seconds)
            while not self._is_closed:
                if self._schedule.start_due(now) and await self._run_once(watch) is DONE:
                    return
                now = await self._wait(None if watch is None else self._follow(watch))

    async def _run_once(self, watch: Watch | None) -> Result:
        read_time = asyncio.get_running_loop().time
        result: Result = DONE  # After a cancellation or a bug, `run` can start afresh.
        try:
            if watch is not None:
                self._is_relevant(watch.drain())
            result = await self._attempt(self._reconcile, None)
        finally:
            self._schedule.finish(None, result, read_time())
        return result

    async def _follow(self, watch: Watch) -> None:
        """Return when a change can be acted on. During a pause, further ones wake nothing."""
        async for events in watch:
            if self._is_relevant(events):
                break
        else:
            self._is_closed = True
            return
        self._schedule.wake(None, now := _read_time())
        deadline = self._schedule.find_deadline()
        assert deadline is not None
        if deadline > now:
            self._set_timer(deadline)
            await asyncio.get_running_loop().create_future()


class WorkQueue[K: Hashable](_Loop[K]):
    """Runs a function for each of many keys, each in a task and with a backoff of its own."""

    def __init__(
        self,
        reconcile: Callable[[K], Awaitable[Result]],
        retry: Retry,
        *,
        runs_max: float = math.inf,
        urgent_runs: int = 0,
        find_holder: Callable[[K], str] | None = None,
        on_finish: Callable[[], None] | None = None,
    ) -> None:
        """Declare the queue.

        Args:
            reconcile: reads the state of its key again, since the key may have waited.
            retry: what follows a failure.
            runs_max: how many keys run at once; without it, the caller bounds the keys.
            urgent_runs: by how many runs urgent keys may exceed that.
            find_holder: names whose share of `runs_max` a key uses; one gets at most half.
            on_finish: is called after each run, usually to have the keys listed again.
        """
        schedule = Schedule(
            *retry.limits, runs_max=runs_max, urgent_runs=urgent_runs, find_holder=find_holder
        )
        super().__init__(schedule, retry)
        self._reconcile = reconcile
        self._on_finish = on_finish
        self._tasks: dict[K, asyncio.Task[Result]] = {}
        self._cancelled: set[K] = set()
        self._bug: BaseException | None = None
        self._is_started = False

    def __contains__(self, key: K) -> bool:
        return key in self._schedule

    def wake(self, key: K) -> None:
        """Ask for a run of one key, which may be new."""
        self._schedule.wake(key, now := _read_time())
        self._set_timer(now)

    def set_keys(
        self,
        versions: Mapping[K, object],
        *,
        urgent: Collection[K] = (),
        cancel: bool | Callable[[K], bool] = False,
    ) -> None:
        """Replace the keys. A key runs when it is new, and when its version changes.

        Args:
            versions: for each key, any value whose change calls for a run.
            urgent: the keys that go first.
            cancel: whether to cancel the run of a key that is dropped or has another version.
        """
        for key in self._schedule.set_keys(versions, now := _read_time(), urgent):
            if cancel(key) if callable(cancel) else cancel:
                self._cancel(key)
        is_over = self._is_started and not self._schedule
        self._set_timer(now if is_over else self._schedule.find_deadline())

    async def run(self) -> None:
        """Work until cancelled."""
        await self._work_while(lambda: True)

    def start_in(self, group: asyncio.TaskGroup) -> None:
        """In place of `run`, work in a group until no key is left. Call it after adding keys."""
        if self._schedule and not self._is_started:
            self._is_started = True
            group.create_task(self._drain())

    async def _drain(self) -> None:
        await self._work_while(lambda: bool(self._schedule))
        self._is_started = False

    async def _work_while(self, is_needed: Callable[[], bool]) -> None:
        try:
            while self._bug is None and is_needed():
                self._start_due(await self._wait())
            if self._bug is not None:
                raise self._bug
        finally:
            await self._end_runs()

    async def _end_runs(self) -> None:
        for key in self._tasks:
            self._cancel(key)
        # Further cancellations of the loop must neither reach the runs nor leave them behind.
        cancellation = None
        while self._tasks:
            try:
                await asyncio.wait(self._tasks.values())
            except asyncio.CancelledError as error:
                cancellation = error
        self._bug = None
        if cancellation is not None:
            raise cancellation

    def _cancel(self, key: K) -> None:
        """Cancel a run only once, so that its clean-up is not interrupted."""
        if key not in self._cancelled:
            self._cancelled.add(key)
            self._tasks[key].cancel()

    def _start_due(self, now: float) -> None:
        for key in self._schedule.start_due(now):
            task = asyncio.create_task(self._attempt(partial(self._reconcile, key), key))
            # A task that is cancelled before its first step runs no `finally` block.
            task.add_done_callback(partial(self._finish, key))
            self._tasks[key] = task

    def _finish(self, key: K, task: asyncio.Task[Result]) -> None:
        del self._tasks[key]
        bug = None if task.cancelled() else task.exception()
        if bug is not None and self._bug is None and key not in self._cancelled:
            self._bug = bug
        elif bug is not None:
            log.error("component_failed", component=self._retry.event, exc_info=bug)
        self._cancelled.discard(key)
        has_failed = task.cancelled() or bug is not None
        self._schedule.finish(key, RETRY if has_failed else task.result(), now := _read_time())
        if self._on_finish is not None:
            self._on_finish()
        self._set_timer(now)
