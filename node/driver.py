"""Passes events to `Lifecycle`, one at a time, and has its instructions carried out.

While a list of instructions is carried out, other events wait. Only messages of the leader are
noted at once. Timers and a store that breaks cause events in the background. A caller with a
request waits until it is done, and gets the first error.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine

import structlog

from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.steps import Steps
from proto.clock import Clock
from proto.errors import SwarmError, reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class LifecycleDriver:
    """Carries out a node's lifecycle."""

    def __init__(self, life: Lifecycle, steps: Steps, clock: Clock) -> None:
        """Begin without an event."""
        self._life = life
        self._steps = steps
        self._clock = clock
        self._turn = asyncio.Lock()
        self._jobs: set[asyncio.Task[None]] = set()
        self._alarm: asyncio.Task[None] | None = None
        self._due: float | None = None

    async def run(self, event: Callable[[], on.Event | None]) -> None:
        """Handle an event, and all that follows from it, once the node is at rest.

        Args:
            event: returns the event, or None if it has become pointless.

        Raises:
            SwarmError: the request was refused, or an instruction failed (the first error).
        """
        async with self._turn:
            found = event()
            if found is not None:
                await self._drive(found)

    async def take_up(self, started: on.DaemonStarted) -> None:
        """Handle the first event, which says what is on the disk; `docker info` shows failures."""
        await self._run_unasked(lambda: started)

    def begin(self, event: Callable[[], on.Event | None]) -> None:
        """Handle an event in the background; `docker info` shows what fails."""
        self._start(self._run_unasked(event))

    def note(self, event: on.SessionHeard) -> None:
        """Note the leader's message at once, and act on it in the background."""
        for instruction in self._handle(event):
            self._start(self._do_beside(instruction))

    async def close(self, stop: Callable[[], Awaitable[None]]) -> None:
        """Wait for the event that is being handled, then stop for good."""
        async with self._turn:
            jobs = [*self._jobs, *([self._alarm] if self._alarm is not None else [])]
            for job in jobs:
                job.cancel()
            await asyncio.gather(*jobs, return_exceptions=True)
            await stop()

    async def _drive(self, event: on.Event) -> None:
        instructions = self._handle(event)
        while instructions:
            if isinstance(instructions[0], on.RefuseRequest):
                raise instructions[0].error  # no event follows from a refusal
            outcome: on.Event = on.Done()
            try:
                for instruction in instructions:
                    outcome = await self._steps.carry_out(instruction) or outcome
            except BaseException as error:
                log.warning("node_step_failed", state=self._life.state.name, error=reason_of(error))
                with contextlib.suppress(SwarmError):  # the first error is raised
                    await self._drive(on.Failed(error=error, can_follow=self._steps.can_follow))
                raise
            instructions = self._handle(outcome)

    def _handle(self, event: on.Event) -> on.Instructions:
        before = self._life.state
        instructions = self._life.handle(event, self._clock.monotonic())
        if before is not self._life.state:
            log.info("node_state_changed", before=before.name, state=self._life.state.name)
        self._set_alarm(self._life.due)
        return instructions

    def _set_alarm(self, due: float | None) -> None:
        if due == self._due:
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._due = due
        self._alarm = None if due is None else asyncio.create_task(self._ring(due), name="alarm")

    async def _ring(self, due: float) -> None:
        await asyncio.sleep(due - self._clock.monotonic())
        self._alarm = None  # the next alarm must not cancel what follows from this one
        self.begin(on.AttemptDue)

    async def _run_unasked(self, event: Callable[[], on.Event | None]) -> None:
        with contextlib.suppress(SwarmError):  # it was logged, and the node shows it
            await self.run(event)

    async def _do_beside(self, instruction: on.Instruction) -> None:
        await self._steps.carry_out(instruction)

    def _start(self, work: Coroutine[None, None, None]) -> None:
        job = asyncio.create_task(work)
        self._jobs.add(job)
        job.add_done_callback(self._ended)

    def _ended(self, job: asyncio.Task[None]) -> None:
        self._jobs.discard(job)
        if not job.cancelled() and (bug := job.exception()) is not None:
            log.error("job_crashed", exc_info=bug)
