"""Stops work that writes into the disk's reserve, or more than a step may write.

No quota can be had on every file system, so the free space is polled: the less there is, the more
often. The reserve takes what a step writes between two looks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

from gotext.units import binary_size
from proto.errors import ResourceExhaustedError, SwarmError
from proto.system.waiting import until_first
from worker.diskspace import RESERVE_BYTES_MAX, check_reserve, spare_bytes
from worker.files import tree

_POLL_SECONDS_MIN, _POLL_SECONDS_MAX = 0.002, 0.05
_WRITTEN_BYTES_PER_SECOND_MAX = 4 << 30
_MEASURE_SECONDS = 0.2


class DiskWatch:
    """Watches the disk of the builder's directory."""

    def __init__(
        self, directory: Path, step_bytes: int, make_room: Callable[[int], Awaitable[None]]
    ) -> None:
        """Watch a disk; `make_room` removes old entries of the cache."""
        self._directory = directory
        self._step_bytes = step_bytes
        self._make_room = make_room

    def check(self, needed_bytes: int = 0) -> None:
        """Refuse to write so much that the reserve would be used; for any thread."""
        check_reserve(self._directory, needed_bytes)

    async def guard[T](
        self, work: Coroutine[Any, Any, T], *, written: Path | None = None, needed_bytes: int = 0
    ) -> T:
        """Run work, and cancel it at a limit. The directory `written` has a step's limit.

        Raises:
            ResourceExhaustedError: a limit was reached.
        """
        results: list[T] = []

        async def run() -> None:
            if spare_bytes(self._directory) < needed_bytes + RESERVE_BYTES_MAX:
                await self._make_room(needed_bytes)
            self.check(needed_bytes)
            watchers = [self._watch_reserve(), self._relieve()]
            if written is not None and self._step_bytes:
                watchers.append(self._watch_step(written))
            await until_first(collect(), *watchers)

        async def collect() -> None:
            try:
                results.append(await work)
            except SwarmError:
                self.check()  # A command that fails on a full disk seldom says why.
                raise

        try:
            await run()
        finally:
            work.close()
        self.check()
        if written is not None and self._step_bytes:
            await self._check_step(written)
        return results[0]

    async def _watch_reserve(self) -> None:
        while True:
            seconds = spare_bytes(self._directory) / _WRITTEN_BYTES_PER_SECOND_MAX
            await asyncio.sleep(min(max(seconds, _POLL_SECONDS_MIN), _POLL_SECONDS_MAX))
            self.check()

    async def _relieve(self) -> None:
        while True:
            await asyncio.sleep(_MEASURE_SECONDS)
            if spare_bytes(self._directory) < RESERVE_BYTES_MAX:
                await self._make_room(0)

    async def _watch_step(self, written: Path) -> None:
        """Measure a step's files whenever the disk has lost so much that they may be too large."""
        threshold = spare_bytes(self._directory) - self._step_bytes
        while True:
            await asyncio.sleep(_MEASURE_SECONDS)
            if (spare := spare_bytes(self._directory)) < threshold:
                threshold = spare - (self._step_bytes - await self._check_step(written))

    async def _check_step(self, written: Path) -> int:
        size = await asyncio.to_thread(tree.size_bytes, str(written))
        if size > self._step_bytes:
            raise ResourceExhaustedError(
                f"the step has written more than {binary_size(self._step_bytes)}, the limit of "
                "this node (swarmd --build-disk-limit)"
            )
        return size
