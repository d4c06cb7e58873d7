"""The slot of a task, and its place among the tasks of that slot. Pure."""

from __future__ import annotations

from proto.ids import NodeID
from proto.objects import Task
from proto.states import TaskState

Slot = tuple[int, NodeID]
"""The slot's number with "" for a replicated service; 0 with the node's ID for a global one."""

NO_NODE = NodeID("")


def slot_of(task: Task) -> Slot:
    """Return the slot that a task belongs to."""
    return (task.slot, NO_NODE) if task.slot else (0, task.node_id)


def number_of(task: Task) -> int:
    """Return a task's number among those of its slot, by which the newest is known."""
    return task.attempts.number if task.attempts is not None else 0


def is_wanted(task: Task) -> bool:
    """Tell whether a task is to run, now or after the task before it has ended."""
    return task.desired_state <= TaskState.RUNNING
