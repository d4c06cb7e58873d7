"""The one function by which the cluster orders a task to stop. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from proto.errors import InvariantViolationError
from proto.objects import StopReason, Task
from proto.states import GIVEN_WAY, TaskState

CONSTRAINTS_BROKEN = "assigned node no longer meets constraints"
NODE_FORBIDDEN = "the service may no longer use the assigned node"

_ERRORS = {
    StopReason.GAVE_WAY: GIVEN_WAY,
    StopReason.CONSTRAINTS: CONSTRAINTS_BROKEN,
    StopReason.NODE_FORBIDDEN: NODE_FORBIDDEN,
}
"""The reasons that a task shows as its error."""

_REMOVING = frozenset(
    {
        StopReason.COMPLETED,
        StopReason.SPEC_AMENDED,
        StopReason.VOLUME_GONE,
        StopReason.SCALED_DOWN,
        StopReason.SERVICE_REMOVED,
    }
)
"""After these the task does not stay in its slot's history."""

_REMOVING_UNASSIGNED = frozenset(
    {
        StopReason.WITHDRAWN,
        StopReason.NODE_UNAVAILABLE,
        StopReason.CONSTRAINTS,
        StopReason.NODE_FORBIDDEN,
        StopReason.VOLUME,
        StopReason.PREEMPTED,
        StopReason.RUN_OVER,
    }
)
"""After these it stays only if a node has had it."""


def stop_task(task: Task, reason: StopReason, *, drain_seconds: float = 0.0, err: str = "") -> Task:
    """Return a task that is to stop; the same one if it has that order already.

    A task keeps its first reason, also when it is later removed from the history.

    Args:
        task: the task.
        reason: why.
        drain_seconds: how long it runs on for its open connections.
        err: the error to show, in place of the reason's own.

    Raises:
        InvariantViolationError: the task is being removed, and the reason would keep it.
    """
    is_unassigned = task.status.state < TaskState.ASSIGNED
    is_removed = reason in _REMOVING or (is_unassigned and reason in _REMOVING_UNASSIGNED)
    desired = TaskState.REMOVE if is_removed else TaskState.SHUTDOWN
    if desired is task.desired_state:
        return task
    if desired < task.desired_state:
        raise InvariantViolationError(
            f"desired state of task {task.id} may not go back from REMOVE to SHUTDOWN"
        )
    status = task.status
    if err := err or _ERRORS.get(reason, ""):
        status = replace(status, err=err, wait=None)
    return replace(
        task,
        desired_state=desired,
        stop_reason=task.stop_reason or reason,
        drain_seconds=drain_seconds,
        status=status,
    )
