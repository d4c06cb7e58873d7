"""Helpers for shells that wait for several coroutines, iterators or changes at once."""

from __future__ import annotations

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Hashable,
    Iterable,
)
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from proto.clock import Clock

AHEAD_MAX = 256
"""How many items are read ahead of a consumer that is slow, over all iterators together."""
_TIMEOUT_STEPS = 4
_CLOCK_POLL_SECONDS = 2.0
_JUMP_SECONDS_MIN = 60.0


async def until_first(*works: Coroutine[Any, Any, Any]) -> None:
    """Run coroutines until the first has ended; cancel the others, and raise its error, if any."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task.done():
                task.result()
    finally:
        await cancel_tasks(tasks)


async def until_clock_jumps(clock: Clock) -> None:
    """Wait until the time of day is set, which timers do not notice."""
    offset = clock.wall() - clock.monotonic()
    while abs(clock.wall() - clock.monotonic() - offset) < _JUMP_SECONDS_MIN:  # noqa: ASYNC110 -- no event tells of it
        await asyncio.sleep(_CLOCK_POLL_SECONDS)


async def run_together(*works: Coroutine[Any, Any, Any]) -> None:
    """Run coroutines until all have ended; after an error, cancel the others and raise it."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.gather(*tasks)
    finally:
        await cancel_tasks(tasks)


@asynccontextmanager
async def timeout_without_pauses(seconds: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but a pause of this process counts as a quarter of the time at most.

    After a pause all timers are due at once, before the results that arrived meanwhile are read.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle
    async with asyncio.timeout(None) as limit:

        def step(left: int) -> None:
            nonlocal timer
            if left:
                timer = loop.call_later(seconds / _TIMEOUT_STEPS, step, left - 1)
            else:
                limit.reschedule(loop.time())

        timer = loop.call_later(seconds / _TIMEOUT_STEPS, step, _TIMEOUT_STEPS - 1)
        try:
            yield
        finally:
            timer.cancel()


class Changes[K: Hashable]:
    """Lets tasks of asyncio wait until a certain object changes."""

    def __init__(self) -> None:
        """Begin without anybody who waits."""
        self._waiters: dict[K, set[asyncio.Future[None]]] = {}

    def next(self, key: K) -> asyncio.Future[None]:
        """Return a future that is done at the object's next change after this call."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.setdefault(key, set()).add(waiter)
        waiter.add_done_callback(lambda done: self._forget(key, done))
        return waiter

    def notify(self, key: K) -> None:
        """Wake those who wait for a change of this object."""
        for waiter in self._waiters.get(key, ()):
            if not waiter.done():
                waiter.set_result(None)

    def notify_all(self) -> None:
        """Wake everybody who waits, since any object may have changed."""
        for key in self._waiters:
            self.notify(key)

    def __bool__(self) -> bool:
        return bool(self._waiters)

    def _forget(self, key: K, waiter: asyncio.Future[None]) -> None:
        self._waiters[key].discard(waiter)
        if not self._waiters[key]:
            del self._waiters[key]


class _End(msgspec.Struct, frozen=True):
    """An iterator has ended, well or not."""

    error: Exception | None = None


class _Merge[T]:
    """A task for each iterator, and one queue for what they yield."""

    def __init__(self, ahead_max: int) -> None:
        self._queue: asyncio.Queue[T | _End] = asyncio.Queue(ahead_max)
        self._tasks: set[asyncio.Task[None]] = set()
        self._left = 0

    def add(self, source: AsyncIterator[T]) -> None:
        self._begin(source, self._queue.put)

    def add_all(self, sources: AsyncIterator[AsyncIterator[T]]) -> None:
        async def take(source: AsyncIterator[T]) -> None:
            self.add(source)

        self._begin(sources, take)

    def _begin[S](self, source: AsyncIterator[S], take: Callable[[S], Awaitable[None]]) -> None:
        self._left += 1
        task = asyncio.create_task(self._read(source, take))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _read[S](
        self, source: AsyncIterator[S], take: Callable[[S], Awaitable[None]]
    ) -> None:
        error: Exception | None = None
        try:
            async with closing(source):
                async for item in source:
                    await take(item)
        except Exception as raised:  # noqa: BLE001 -- raised again by whoever iterates
            error = raised
        await self._queue.put(_End(error))

    async def batches(self) -> AsyncGenerator[list[T]]:
        while self._left:
            got: T | _End = await self._queue.get()
            batch: list[T] = []
            while not isinstance(got, _End):
                batch.append(got)
                if self._queue.empty():
                    break
                got = self._queue.get_nowait()
            if batch:
                yield batch
            if isinstance(got, _End):
                self._left -= 1
                if got.error is not None:
                    raise got.error

    async def close(self) -> None:
        await cancel_tasks(self._tasks)


async def merge_batches[T](
    sources: Iterable[AsyncIterator[T]],
    more: AsyncIterator[AsyncIterator[T]] | None = None,
    *,
    ahead_max: int = AHEAD_MAX,
) -> AsyncGenerator[list[T]]:
    """Merge several iterators: each time, yield a list of all items that have arrived, in order.

    The merged iterator ends when all iterators have ended. If one raises an error, the items that
    came before are yielded first, and then the error is raised. A consumer that stops early closes
    every iterator.

    Args:
        sources: the iterators to merge.
        more: yields further iterators over time, which are merged, too.
        ahead_max: how many items may wait for a slow consumer, over all iterators together.
    """
    merged: _Merge[T] = _Merge(ahead_max)
    for source in sources:
        merged.add(source)
    if more is not None:
        merged.add_all(more)
    try:
        async for batch in merged.batches():
            yield batch
    finally:
        await merged.close()


async def merge[T](
    sources: Iterable[AsyncIterator[T]], more: AsyncIterator[AsyncIterator[T]] | None = None
) -> AsyncGenerator[T]:
    """Merge several iterators and yield their items one by one; see `merge_batches`."""
    async with closing(merge_batches(sources, more)) as batches:
        async for batch in batches:
            for item in batch:
                yield item


@asynccontextmanager
async def closing[T](iterator: AsyncIterator[T]) -> AsyncGenerator[AsyncIterator[T]]:
    """Close an async generator at the end of a block, not when it is garbage-collected."""
    try:
        yield iterator
    finally:
        if isinstance(iterator, AsyncGenerator):
            await iterator.aclose()


async def cancel_tasks(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancel tasks, and wait until they have ended, also if the caller is cancelled meanwhile.

    `asyncio.wait` would return at once then. If the caller goes on to close a socket that one of
    them still reads, the event loop never watches the next socket with that descriptor.
    """
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
