"""Decides when new contents of secrets and configs are swapped into a task's container. Pure.

The managers name the contents in the task's assignment, and `TaskStatus.files` those that the
container has. If they differ while the task runs, the files are swapped. Before that, a status
without any contents is stored. So a daemon that was killed in the middle finds that it does not
know which contents the container has, and swaps them again.
"""

from __future__ import annotations

import msgspec

from proto.objects import TaskStatus
from worker.api import Assignment
from worker.task.events import FilesSwapped
from worker.task.files import file_ids_of

SWAPPING = "swapping its secrets and configs"


def with_contents(status: TaskStatus, assignment: Assignment) -> TaskStatus:
    """Return the status of a task whose container has the contents that its assignment names."""
    return msgspec.structs.replace(status, files=file_ids_of(assignment) or None)


class ContentSwap:
    """The swaps of one task; the newest one counts."""

    def __init__(self) -> None:
        """Begin without a swap."""
        self._wanted: tuple[str, ...] | None = None
        self._former: tuple[str, ...] = ()
        # Contents that no container can get, such as a template that cannot be expanded.
        self._invalid: tuple[str, ...] | None = None

    def begun(self, status: TaskStatus, assignment: Assignment) -> TaskStatus | None:
        """Return the status to report before a swap that has to begin now; None if none has to."""
        wanted = file_ids_of(assignment)
        if status.is_outdated or wanted in {status.files or (), self._wanted, self._invalid}:
            return None
        # If this takes the place of another swap, nobody knows whether that was completed.
        self._former, self._wanted = status.files or (), wanted
        return msgspec.structs.replace(status, files=(), message=SWAPPING, err="")

    def ended(self, event: FilesSwapped, status: TaskStatus, message: str) -> TaskStatus | None:
        """Return the status to report after a swap; None if a newer one has taken its place."""
        if event.files != self._wanted:
            return None
        self._wanted = None
        if event.is_invalid:
            self._invalid, files = event.files, self._former
        else:
            files = () if event.error else event.files
        return msgspec.structs.replace(
            status,
            files=files,
            message=message,
            err=event.error,
            is_outdated=bool(event.error) and not event.is_invalid,
        )
