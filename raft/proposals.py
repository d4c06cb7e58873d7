"""The proposals made on this member: those that are queued, and those in the log but not committed.

Pure, except that it completes the proposals' futures.

A batch of proposals gets consecutive indexes in the log, and is kept as one `Run`, so that a batch
costs little more than a single proposal. All runs were proposed in the same term of leadership.

Invariants: `size` is the size of all proposals that are not done; the indexes of the runs ascend.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from proto.errors import SwarmError
from proto.monitoring.metrics import Histogram
from raft.core import Accepted

Failure = Callable[[], SwarmError]
"""Makes a new error for each proposal: a shared one would collect the tracebacks of all callers."""

_OVERHEAD_BYTES = 64


class Run:
    """A batch of proposals that has its place in the log."""

    __slots__ = ("began", "first", "futures", "last", "size")

    def __init__(
        self, place: Accepted, futures: list[asyncio.Future[int]], size: int, began: float
    ) -> None:
        """Keep the batch's indexes, its futures in their order, its size, and when it was made."""
        self.began = began
        self.first = place.first
        self.last = place.last
        self.futures = futures
        self.size = size


class Proposals:
    """The proposals of this member that are not committed yet.

    Attributes:
        size: the size of all proposals that are not done, with an allowance for each.
        seconds: how long proposals took from their place in the log until they were committed.
    """

    def __init__(self) -> None:
        """Begin without proposals."""
        self.size = 0
        self.seconds = Histogram()
        self._data: list[bytes] = []
        self._futures: list[asyncio.Future[int]] = []
        self._queued = 0
        self._runs: deque[Run] = deque()

    def __bool__(self) -> bool:
        """Whether any proposal is queued."""
        return bool(self._data)

    @property
    def is_idle(self) -> bool:
        """Whether no proposal is queued or waits to be committed."""
        return not self._data and not self._runs

    def add(self, data: bytes, future: asyncio.Future[int]) -> None:
        """Queue a proposal."""
        self._data.append(data)
        self._futures.append(future)
        size = len(data) + _OVERHEAD_BYTES
        self._queued += size
        self.size += size

    def take(self, bytes_max: int) -> tuple[list[bytes], list[asyncio.Future[int]], int]:
        """Take the first proposals from the queue, at least one.

        Returns:
            Their data, their futures, and their size.
        """
        data, futures, size = self._data, self._futures, self._queued
        if size <= bytes_max:
            self._data, self._futures, self._queued = [], [], 0
            return data, futures, size
        taken = 0
        count = 0
        for item in data:
            taken += len(item) + _OVERHEAD_BYTES
            count += 1
            if taken >= bytes_max:
                break
        self._data, self._futures = data[count:], futures[count:]
        self._queued -= taken
        return data[:count], futures[:count], taken

    def put_back(self, data: list[bytes], futures: list[asyncio.Future[int]], size: int) -> None:
        """Put proposals that were taken back to the front of the queue."""
        self._data = data + self._data
        self._futures = futures + self._futures
        self._queued += size

    def placed(self, run: Run) -> None:
        """Note that a batch is in the log now."""
        self._runs.append(run)

    def first_waiting(self) -> int:
        """Return the first index in the log of a proposal that is not done; 0 without one."""
        return self._runs[0].first if self._runs else 0

    def committed(self, last: int, now: float) -> int:
        """Complete proposals whose entries up to `last` are committed.

        It completes the proposals from `first_waiting` on, up to the first entry that was not
        proposed on this member.

        Args:
            last: the last index that is committed.
            now: on the clock of the batches' `began`.

        Returns:
            The index of the last proposal that was completed.
        """
        runs = self._runs
        done = 0
        while runs and runs[0].first <= last:
            if done and runs[0].first != done + 1:
                break
            run = runs[0]
            index = run.first
            if run.last <= last:
                runs.popleft()
                self.size -= run.size
                self.seconds.observe(now - run.began, len(run.futures))
                for future in run.futures:
                    if not future.done():
                        future.set_result(index)
                    index += 1
                done = run.last
            else:
                count = last - run.first + 1
                self.seconds.observe(now - run.began, count)
                for future in run.futures[:count]:
                    if not future.done():
                        future.set_result(index)
                    index += 1
                del run.futures[:count]
                run.first = last + 1
                return last
        return done

    def fail_queued(self, error: Failure) -> int:
        """Fail all queued proposals; return how many there were."""
        futures = self._futures
        self.size -= self._queued
        self._data, self._futures, self._queued = [], [], 0
        _fail(futures, error)
        return len(futures)

    def fail_placed(self, error: Failure) -> int:
        """Fail all proposals that are in the log and not committed; return how many there were."""
        runs, self._runs = self._runs, deque()
        count = 0
        for run in runs:
            self.size -= run.size
            count += len(run.futures)
            _fail(run.futures, error)
        return count


def _fail(futures: list[asyncio.Future[int]], error: Failure) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(error())
