"""Lets a node that opens a session keep the assignments that it has. Pure.

The node names each assignment by a fingerprint, and is sent only those that differ. This needs no
history on the manager, so it works with any manager, and after any time.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

import msgspec

from proto.ids import TaskID
from proto.sessions.assignments import (
    Assignment,
    AssignmentChanges,
    AssignmentMessage,
    CompleteAssignments,
)

RESUMED_TASKS_MAX = 20_000
"""A node with more tasks gets all of them again, since its first message would be too large."""

_encoder = msgspec.msgpack.Encoder()


def fingerprint(assignment: Assignment) -> bytes:
    """Return a hash of what can change in an assignment, apart from what the node reports."""
    task = assignment.task
    has_ended = task.status.state.is_terminal
    parts = (task.desired_state, task.spec_version, task.networks, assignment.ports, has_ended)
    return hashlib.blake2b(_encoder.encode(parts), digest_size=8).digest()


def changes_since(
    known: Mapping[TaskID, bytes], complete: CompleteAssignments
) -> AssignmentChanges:
    """Return what turns the assignments with these fingerprints into the complete ones."""
    assignments = complete.assignments
    present = {assignment.task.id for assignment in assignments}
    return AssignmentChanges(
        tuple(new for new in assignments if known.get(new.task.id) != fingerprint(new)),
        tuple(sorted(known.keys() - present)),
    )


class KnownAssignments:
    """The assignments that a node was sent, in this session or an earlier one."""

    def __init__(self) -> None:
        """Start without any."""
        self._assignments: dict[TaskID, Assignment] = {}

    def fingerprints(self) -> dict[TaskID, bytes]:
        """Return what a registration says about them."""
        if len(self._assignments) > RESUMED_TASKS_MAX:
            return {}
        return {task_id: fingerprint(known) for task_id, known in self._assignments.items()}

    def take(self, message: AssignmentMessage, *, is_first: bool) -> AssignmentMessage:
        """Record a message, and return it for the agent: the first of a session is complete."""
        if isinstance(message, CompleteAssignments):
            self._assignments = {new.task.id: new for new in message.assignments}
            return message
        for task_id in message.removed:
            self._assignments.pop(task_id, None)
        self._assignments |= {new.task.id: new for new in message.updated}
        if not is_first:
            return message
        return CompleteAssignments(tuple(self._assignments[i] for i in sorted(self._assignments)))
