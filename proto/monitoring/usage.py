"""What tasks use of their nodes, as these report it to the leader. Pure.

Usage is never stored: the leader only remembers the newest report about each task.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from proto.ids import TaskID
from proto.routing.traffic import TrafficLog

MEASURED_SECONDS = 5.0
"""How often a node reports it."""
STALE_SECONDS = 20.0
"""After how long a report says nothing about the present any more."""
REPORTED_MAX = 10_000
"""About how many tasks a node reports at a time."""


class TaskUsage(msgspec.Struct, frozen=True, array_like=True):
    """The mean use of CPU time since the last report, in billionths of a CPU, and the memory."""

    task_id: TaskID
    nano_cpus: int = 0
    memory_bytes: int = 0


class LatestUsage:
    """The newest report about each task, and in `traffic` the recent requests to services."""

    def __init__(self) -> None:
        """Begin without any."""
        self.traffic = TrafficLog()
        self._found: dict[TaskID, tuple[float, TaskUsage]] = {}

    def note(self, usages: Iterable[TaskUsage], now: float) -> None:
        """Take a report; `now` is the time on a clock that is never set."""
        for usage in usages:
            self._found[usage.task_id] = (now, usage)

    def of(self, task_id: TaskID, now: float) -> TaskUsage | None:
        """Return what a task uses; None if nobody has said so lately."""
        at, usage = self._found.get(task_id, (0.0, None))
        return usage if usage is not None and now - at <= STALE_SECONDS else None

    def forget_stale(self, now: float) -> None:
        """Forget the tasks about which there is no recent report."""
        for task_id in [one for one, (at, _) in self._found.items() if now - at > STALE_SECONDS]:
            del self._found[task_id]
