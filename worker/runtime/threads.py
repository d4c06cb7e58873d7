"""Runs blocking functions for containers in threads; see `disk.steps` for those that hang.

Mounting and deleting files may take long, for example if a disk is on another machine. The threads
do not keep the program from ending.
"""

from __future__ import annotations

from collections.abc import Callable

from disk import jobthread
from disk.concurrency import ConcurrencyLimit
from disk.steps import BlockingSteps
from proto.ids import ContainerID

STEP_SECONDS_MAX = 600.0
"""The time limit of a function. It is long, as copying or deleting a large volume may take
minutes."""

FORMER_SECONDS_MAX = 2.0
"""How long a new function waits for an earlier one of its container that has exceeded its time
limit."""


class Threads:
    """A pool of threads for blocking functions."""

    def __init__(self, count: int) -> None:
        """Create the pool; `count` functions run at the same time, not counting those that hang."""
        self._limit = ConcurrencyLimit(count)
        self._steps = BlockingSteps("the disk")

    async def run[T](self, container_id: ContainerID, function: Callable[[], T]) -> T:
        """Run a function for a container ("" for none), and return its result.

        If the caller is cancelled, this still waits until the function has ended.

        Raises:
            RuntimeFailedError: the function, or an earlier one of this container, did not return
                in time.
        """
        async with self._limit.acquired():
            return await self._steps.run(
                container_id and f"container {container_id[:12]}",
                "was being created or removed",
                lambda: jobthread.begin(function),
                seconds_max=STEP_SECONDS_MAX,
                former_seconds_max=FORMER_SECONDS_MAX,
            )

    async def close(self) -> None:
        """Wait for running functions, except those that hang."""
        await self._steps.close(STEP_SECONDS_MAX)
