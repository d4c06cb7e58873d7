"""Reads why a task or an update is in its state. Decisions never read its message. Pure."""

from __future__ import annotations

from proto.objects import FailureCause, TaskStatus, UpdateCause, UpdateReport, UpdateStatus
from proto.states import TaskState


def read_update_report(status: UpdateStatus) -> UpdateReport:
    """Return what the message of an update is rendered from."""
    return status.report or UpdateReport(UpdateCause.UNKNOWN, status.message)


def read_update_cause(status: UpdateStatus | None) -> UpdateCause | None:
    """Return why an update is in its state; None without an update."""
    return None if status is None else read_update_report(status).cause


def has_failed_to_start(status: TaskStatus) -> bool:
    """Tell whether a task's container was created, and its process has certainly never run."""
    has_process = status.pid or status.running_at or status.exit_code is not None
    is_created = status.state is TaskState.FAILED and bool(status.container_id)
    return is_created and not (has_process or status.failure)


def is_out_of_memory(status: TaskStatus) -> bool:
    """Tell whether the kernel has killed a task for memory."""
    return status.failure in {FailureCause.MEMORY_LIMIT, FailureCause.NODE_MEMORY}
