"""Waits for steps that nobody can stop; one that hangs only affects what it changes.

A thread that waits for a disk or for the kernel cannot be stopped from outside. If a step does not
end in time, its caller gets an error, and the step goes on. Until it has ended, nothing else is
done with the same container, as that could collide with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import structlog

from proto.errors import RuntimeFailedError
from proto.text import time_of_day
from proto.world import get_world

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class BlockingSteps:
    """The steps that wait for one other side, such as the disk."""

    def __init__(self, other_side: str) -> None:
        """Begin without steps; `other_side` is the name for messages."""
        self._other_side = other_side
        self._clock = get_world().clock
        self._running: set[asyncio.Future[Any]] = set()
        # Those that have exceeded their limit, and when they began.
        self._stuck: dict[str, tuple[asyncio.Future[Any], float]] = {}

    async def run[T](
        self,
        what: str,
        doing: str,
        begin: Callable[[], asyncio.Future[T]],
        *,
        seconds_max: float,
        former_seconds_max: float,
    ) -> T:
        """Begin a step, and return its result.

        If the caller is cancelled, this still waits until the step has ended.

        Args:
            what: what the step changes, such as "container 1234"; "" if it cannot collide.
            doing: what the step does to it, such as "was being removed".
            begin: begins the step.
            seconds_max: the time limit of the step.
            former_seconds_max: how long it waits for an earlier step that has exceeded its limit.

        Raises:
            RuntimeFailedError: the step, or an earlier one, did not end in time.
        """
        if what in self._stuck:
            former, since = self._stuck[what]
            await asyncio.wait({former}, timeout=former_seconds_max)
            if not former.done():
                raise RuntimeFailedError(
                    f"an earlier operation on {what} has been waiting for {self._other_side} "
                    f"since {time_of_day(since)}"
                )
            self._stuck.pop(what, None)
        started, step = self._clock.wall(), begin()
        self._running.add(step)
        step.add_done_callback(self._ended)
        try:
            await asyncio.wait({step}, timeout=seconds_max)
        except asyncio.CancelledError:
            await asyncio.wait({step}, timeout=seconds_max)
            raise
        finally:
            if not step.done() and what:
                self._stuck[what] = step, started
                reason = f"the operation timed out after {seconds_max:g} s"
                log.error("step_not_ended", what=what, doing=doing, error=reason)
        if not step.done():
            raise RuntimeFailedError(
                f"{self._other_side} did not respond within {seconds_max:g} s while "
                f"{what or 'something'} {doing}"
            )
        return step.result()

    async def close(self, seconds_max: float) -> None:
        """Wait for running steps, except those that have exceeded their limit."""
        running = self._running - {step for step, _ in self._stuck.values()}
        if running:
            await asyncio.wait(running, timeout=seconds_max)

    def _ended(self, step: asyncio.Future[Any]) -> None:
        self._running.discard(step)
        if not step.cancelled():
            step.exception()  # So asyncio does not warn if nobody awaits the step.
