"""Gives requests their turns on the event loop.

A lane lets requests run until they have used its time slice. Then they wait in a fair queue, while
the loop serves everything else. A turn is not a lock: a request that waits for a client, a disk or
another request holds nothing, and is charged only for the time in which its code runs.
"""

from __future__ import annotations

import asyncio
import types
from collections.abc import Awaitable, Callable, Generator
from typing import Any

from engine.fairness.limits import Flow
from engine.fairness.priority import WritePriority
from engine.fairness.queue import FairQueue

# On a busy loop, a slice grows to this part of the time that other work took since the last one.
_BUSY_SHARE = 0.25
_BUSY_SLICE_SECONDS = 0.05
# After a step that could not be divided, the lane rests for half as long.
_LONG_STEP_SECONDS = 0.02
_LONGEST_REST_SECONDS = 0.25
_POLL_SECONDS = 0.002


class Lane:
    """One class of requests. It schedules nothing while none of them waits."""

    def __init__(
        self, slice_seconds: float, gap_iterations: int, priority: WritePriority | None = None
    ) -> None:
        """Leave `gap_iterations` of the loop to other work between two slices."""
        self._slice_seconds = self._left_seconds = slice_seconds
        self._gap_iterations = gap_iterations
        self._priority = priority
        self._queue = FairQueue()
        self._waiters: dict[int, asyncio.Future[None]] = {}
        self._served: set[int] = set()  # The requests that got a turn in this slice.
        self._batch = 1
        self._is_scheduled = False
        self._rest_until = 0.0

    def may_run(self, request: int) -> bool:
        """Tell whether a request may go on without waiting."""
        return self._left_seconds > 0 and (not self._is_scheduled or request in self._served)

    async def wait(self, request: int, path: tuple[str, ...]) -> None:
        """Wait for a request's turn."""
        loop = asyncio.get_running_loop()
        while True:
            waiter = self._waiters[request] = loop.create_future()
            self._queue.push(request, path)
            if not self._is_scheduled:
                self._is_scheduled = True
                loop.call_soon(self._begin_gap)
            try:
                await waiter
            finally:
                if self._waiters.pop(request, None) is not None:
                    self._queue.withdraw(request)
            # Costs are known only afterwards, so more may have been woken than the slice allows.
            if self._left_seconds > 0 or not self._served:
                self._served.add(request)
                return

    def charge(self, request: int, seconds: float, now: float) -> None:
        """Record that a request has just used the event loop."""
        self._left_seconds -= seconds
        self._queue.charge(request, seconds)
        if seconds > _LONG_STEP_SECONDS and self._is_scheduled:
            self._rest_until = now + min(seconds / 2, _LONGEST_REST_SECONDS)

    def remove(self, request: int) -> None:
        """Forget a request that has ended."""
        self._queue.remove(request)

    def _begin_gap(self) -> None:
        self._pass_gap(self._gap_iterations, asyncio.get_running_loop().time())

    def _pass_gap(self, iterations: int, began: float) -> None:
        loop = asyncio.get_running_loop()
        now = loop.time()
        if iterations:
            loop.call_soon(self._pass_gap, iterations - 1, began)
        elif now < self._rest_until:
            loop.call_at(self._rest_until, self._begin_gap)
        elif self._priority is not None and self._priority.decide_pause(len(self._waiters), now):
            loop.call_later(_POLL_SECONDS, self._begin_gap)
        else:
            self._begin_slice(min((now - began) * _BUSY_SHARE, _BUSY_SLICE_SECONDS))
            loop.call_soon(self._end_slice)  # This runs after the requests that were woken.

    def _begin_slice(self, share_seconds: float) -> None:
        self._left_seconds = max(self._slice_seconds, share_seconds)
        for _ in range(min(self._batch, len(self._waiters))):
            waiter = self._waiters.pop(self._queue.pop())
            if not waiter.cancelled():
                waiter.set_result(None)

    def _end_slice(self) -> None:
        served = len(self._served)
        self._batch = max(self._batch, 2 * served) if self._left_seconds > 0 else max(1, served)
        self._served.clear()
        self._is_scheduled = bool(self._waiters)
        if self._is_scheduled:
            self._begin_gap()


class Ticket:
    """One request in its lane. Only the request's own task uses it."""

    def __init__(self, lane: Lane, number: int, flow: Flow, source: str) -> None:
        """Begin without a turn; `number` tells the order of arrival."""
        self.flow = flow
        self.number = number
        self._source = source
        self._lane = lane
        self._time = asyncio.get_running_loop().time
        self._running_since: float | None = None

    async def take_turn(self) -> None:
        """Return when the request may use the event loop: at once, unless the slice is used up."""
        self._charge_step()
        if not self._lane.may_run(self.number):
            await self._lane.wait(self.number, (*self.flow, self._source))

    def charge(self, seconds: float) -> None:
        """Charge for work that is not measured."""
        self._lane.charge(self.number, seconds, self._time())

    def close(self) -> None:
        """Leave the lane."""
        self._lane.remove(self.number)

    def _charge_step(self) -> None:
        if self._running_since is not None:
            now = self._time()
            self._lane.charge(self.number, now - self._running_since, now)
            self._running_since = now

    @types.coroutine
    def measure[T](self, work: Awaitable[T]) -> Generator[Any, Any, T]:
        """Await `work`, and charge for the time between each resumption and the next suspension."""
        steps = work.__await__()
        resume: Callable[[Any], Any] = steps.send
        value: object = None
        while True:
            self._running_since = self._time()
            try:
                awaited = resume(value)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                self._charge_step()
                self._running_since = value = None
            try:
                resume, value = steps.send, (yield awaited)
            except BaseException as error:  # noqa: BLE001 -- it is raised inside the work
                resume, value = steps.throw, error
