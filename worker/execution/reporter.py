"""Sends the statuses of tasks to the manager: at once, or in batches if a report is running.

Statuses on the way to RUNNING wait for a moment, since the next one mostly follows at once, and
each report is a write on all managers. The exceptions are a READY for which an update waits, and
a STARTING for which the client of `swarm run` does.

Only the newest status of each task is sent. If a report fails, its statuses are sent again. If a
status is lost all the same, the task table notices this by the `CompleteAssignments` of the next
session, and reports it again.
"""

from __future__ import annotations

import asyncio
import contextlib
import random

import structlog

from proto.clock import Clock
from proto.errors import ResourceExhaustedError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID, TaskID
from proto.objects import TaskStatus
from proto.services.choices import RUN_LABEL
from proto.states import TaskState
from proto.text import time_of_day
from worker.api import Assignment, DispatcherAccess, StatusUpdate
from worker.backoff import Backoff

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: swarmkit manager/dispatcher (10,000 updates in a batch).
BATCH_UPDATES_MAX = 10_000
CALL_SECONDS_MAX = 5.0
PASSING_SECONDS = 0.25
BUSY_FACTOR, PASSING_SECONDS_MAX = 30, 3.0
"""Statuses on the way to RUNNING wait so many times as long as the last report took, if that is
longer. A busy manager is late with a task's next step, and would get more reports for that."""


class Reporter:
    """A queue with the newest status of each task, and the loop that sends them."""

    def __init__(
        self, node_id: NodeID, dispatcher: DispatcherAccess, rng: random.Random, clock: Clock
    ) -> None:
        """Begin with an empty queue; `run` sends the statuses."""
        self._node_id = node_id
        self._dispatcher = dispatcher
        self._backoff = Backoff(rng)
        self._pending: dict[TaskID, TaskStatus] = {}
        self._clock = clock
        self._failing_since = 0.0
        self._reason = ""
        self._passing_seconds = PASSING_SECONDS
        self._wake = asyncio.Event()
        self._is_urgent = asyncio.Event()
        self._has_session = asyncio.Event()

    @property
    def trouble(self) -> str:
        """Return a message if the manager has not stored statuses for a while; otherwise ""."""
        if not self._reason:
            return ""
        since = time_of_day(self._failing_since)
        return f"waiting for the manager to store statuses since {since} ({self._reason})"

    @property
    def is_idle(self) -> bool:
        """Whether the manager has stored all statuses."""
        return not self._pending

    def add(
        self, task_id: TaskID, status: TaskStatus, assignment: Assignment | None = None
    ) -> None:
        """Add the status of a task, which replaces an older one."""
        older = self._pending.get(task_id)
        assert older is None or older.state <= status.state
        self._pending[task_id] = status
        self._wake.set()
        if _is_urgent(status) or (assignment is not None and _is_awaited(status, assignment)):
            self._is_urgent.set()

    def forget(self, task_id: TaskID) -> None:
        """Remove the status of a task that the manager does not know any more."""
        self._pending.pop(task_id, None)

    def open(self) -> None:
        """Begin to send, as there is a session."""
        self._backoff.reset()
        self._has_session.set()

    def pause(self) -> None:
        """Keep statuses until the next session, as this one has ended."""
        self._has_session.clear()

    async def run(self) -> None:
        """Send statuses until cancelled."""
        while True:
            await self._wake.wait()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._passing_seconds):
                    await self._is_urgent.wait()
            await self._has_session.wait()
            self._wake.clear()
            self._is_urgent.clear()
            await self._send()

    async def _send(self) -> None:
        batch = dict(list(self._pending.items())[:BATCH_UPDATES_MAX])
        if not batch:
            return
        updates = [StatusUpdate(task_id, status) for task_id, status in batch.items()]
        began = self._clock.monotonic()
        try:
            async with asyncio.timeout(CALL_SECONDS_MAX):
                await self._dispatcher.update_statuses(self._node_id, updates)
        except (UnavailableError, ResourceExhaustedError, TimeoutError) as error:
            # This is temporary. Even if the manager's disk is full, somebody will free space.
            log.warning("statuses_not_sent", updates=len(updates), error=reason_of(error))
            self._failing_since = self._failing_since or self._clock.wall()
            self._reason = reason_of(error)
            self._wake.set()
            if any(map(_is_urgent, batch.values())):
                self._is_urgent.set()
            await asyncio.sleep(self._backoff.next_seconds())
            return
        except SwarmError as error:
            # The manager would refuse the same statuses again.
            log.error("statuses_refused", updates=len(updates), error=error.message)  # noqa: TRY400 -- the world's fault, no trace needed
        else:
            self._backoff.reset()
            seconds = BUSY_FACTOR * (self._clock.monotonic() - began)
            self._passing_seconds = min(max(seconds, PASSING_SECONDS), PASSING_SECONDS_MAX)
        self._failing_since, self._reason = 0.0, ""
        for task_id, status in batch.items():
            if self._pending.get(task_id) is status:
                del self._pending[task_id]
        if self._pending:
            self._wake.set()


def _is_urgent(status: TaskStatus) -> bool:
    return status.state >= TaskState.RUNNING


def _is_awaited(status: TaskStatus, assignment: Assignment) -> bool:
    if status.state is TaskState.STARTING:
        return RUN_LABEL in assignment.spec.task.container.labels
    return status.state is TaskState.READY and assignment.task.is_tentative
