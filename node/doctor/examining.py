"""Answers the leader's requests to examine this node and its networks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from proto.errors import SwarmError
from proto.networking.examination import (
    Examination,
    ExaminationAnswer,
    ExaminationRequest,
    ExaminationResult,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

EXAMINATIONS_MAX = 8
"""How many examinations run at the same time at most."""

Examine = Callable[[Examination], Awaitable[ExaminationResult]]


class Examining:
    """Examines one thing after the other, or several at once, while the session goes on."""

    def __init__(
        self, examine: Examine, answer: Callable[[ExaminationAnswer], Awaitable[None]]
    ) -> None:
        """Keep the functions that examine something, and that send the answer to the leader."""
        self._examine = examine
        self._answer = answer
        self._running: set[asyncio.Task[None]] = set()

    def take(self, request: ExaminationRequest) -> None:
        """Begin to carry out a request; each one is answered."""
        task = asyncio.create_task(self._carry_out(request))
        self._running.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (bug := task.exception()) is not None:
            log.error("examination_crashed", exc_info=bug)

    async def _carry_out(self, request: ExaminationRequest) -> None:
        answer = ExaminationAnswer(request.number, None, "the diagnostic check failed")
        try:
            if len(self._running) > EXAMINATIONS_MAX:
                problem = (
                    f"the node is already running {EXAMINATIONS_MAX} diagnostic checks: try again "
                    "later"
                )
                answer = ExaminationAnswer(request.number, None, problem)
            else:
                answer = ExaminationAnswer(request.number, await self._examine(request.examination))
        except SwarmError as error:
            answer = ExaminationAnswer(request.number, None, error.message)
        finally:
            await self._send(answer)

    async def _send(self, answer: ExaminationAnswer) -> None:
        try:
            await self._answer(answer)
        except SwarmError as error:
            # The leader has noticed the end of the session, too, and waits no longer.
            log.info("examination_not_answered", reason=error.message)

    async def close(self) -> None:
        """End all examinations."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
