"""Measures how long tasks take to get a node, and to run. Pure.

The durations end when the leader sees the committed change, so they include the replicated log.
"""

from __future__ import annotations

from proto.monitoring.metrics import Histogram
from proto.objects import Task
from proto.states import TaskState


class TaskLatencies:
    """The durations of all tasks that this manager has seen while it led.

    Attributes:
        scheduling: from a task's creation until it is assigned to a node.
        starting: from a task's creation until it runs.
    """

    def __init__(self) -> None:
        """Begin without tasks."""
        self.scheduling = Histogram()
        self.starting = Histogram()

    def note(self, old: Task | None, new: Task | None, now: float) -> None:
        """Take a change of a task; `now` is the time of day."""
        if new is None:
            return
        before = TaskState.NEW if old is None else old.status.state
        after = new.status.state
        if before is after:
            return
        if before < TaskState.ASSIGNED <= after:
            self.scheduling.observe(now - new.created_at)
        if before < TaskState.RUNNING and after is TaskState.RUNNING:
            self.starting.observe(now - new.created_at)
