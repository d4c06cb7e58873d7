"""Merges the output of several tasks, on any nodes, into one stream."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import Protocol

from manager.store.tables import View
from proto.errors import SwarmError, UnavailableError
from proto.ids import NodeID, TaskID
from proto.objects import NANOSECONDS, Task
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.waiting import merge

REASONS_MAX = 10

Read = Callable[[TaskID, LogOptions], AsyncGenerator[LogRecord]]


class Reads(Protocol):
    """Reads the output of tasks on other nodes."""

    def read(self, task_id: TaskID, options: LogOptions) -> AsyncGenerator[LogRecord]:
        """Yield the output of a task."""


class TaskLogs:
    """Reads each task's output from its node."""

    def __init__(
        self,
        node_id: NodeID,
        view: Callable[[], View],
        task_changed: Callable[[TaskID], Awaitable[None]],
        *,
        here: Read,
        elsewhere: Callable[[], Reads | None],
    ) -> None:
        """Keep the sources of output.

        Args:
            node_id: this node.
            view: the cluster's state.
            task_changed: waits until a task's row changes.
            here: reads the output of a task on this node.
            elsewhere: returns the reader for tasks on other nodes; None while there are no other
                nodes.
        """
        self._node_id = node_id
        self._view = view
        self._task_changed = task_changed
        self._here = here
        self._elsewhere = elsewhere

    async def read(
        self, tasks: Sequence[Task], options: LogOptions
    ) -> AsyncGenerator[tuple[Task, LogRecord]]:
        """Yield the lines of all tasks, each task's oldest first.

        A stream that is followed has no end at which to report missing lines. So a line on the
        task's standard error says why they are missing, and the other tasks are followed further.

        Raises:
            UnavailableError: lines are missing; raised at the end, without `follow`.
        """
        missing: dict[str, int] = {}
        sources = [self._of(task.id, options, missing) for task in tasks]
        async with aclosing(merge(sources)) as lines:
            async for line in lines:
                yield line
        if missing:
            reasons = [
                reason if count == 1 else f"{reason} ({count} tasks)"
                for reason, count in sorted(missing.items())
            ]
            shown = "; ".join(reasons[:REASONS_MAX])
            more = len(reasons) - REASONS_MAX
            raise UnavailableError(shown if more <= 0 else f"{shown}; and {more} more")

    async def _of(
        self, task_id: TaskID, options: LogOptions, missing: dict[str, int]
    ) -> AsyncGenerator[tuple[Task, LogRecord]]:
        task = await self._placed(task_id, options)
        if task is None:
            return
        last_ns = int(task.status.timestamp * NANOSECONDS)
        try:
            async with aclosing(self._reader_of(task)(task_id, options)) as records:
                async for record in records:
                    last_ns = record.time_ns
                    yield task, record
        except SwarmError as error:
            if options.follow:
                text = f"swarm: the logs of this task are incomplete: {error.message}\n"
                yield task, LogRecord(last_ns, "stderr", text.encode())
            else:
                missing[error.message] = missing.get(error.message, 0) + 1

    def _reader_of(self, task: Task) -> Read:
        if task.node_id == self._node_id:
            return self._here
        others = self._elsewhere()
        if others is None:
            raise UnavailableError(f"node {task.node_id} is no longer in the swarm")
        return others.read

    async def _placed(self, task_id: TaskID, options: LogOptions) -> Task | None:
        """Return the task when it is on a node; None if it never gets one, or without `follow`."""
        while True:
            task = self._view().tasks.get(task_id)
            if task is None or task.node_id:
                return task
            if not options.follow or task.status.state.is_terminal:
                return None
            await self._task_changed(task_id)
