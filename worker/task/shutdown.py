"""Decides when a host that shuts down stops its tasks without an order of the managers. Pure.

Normally the managers give that order, once all nodes have taken the task out of their load
balancers. They wait for that no longer than the service's drain timeout, and so does the host.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from proto.services.choices import DRAIN_TIMEOUT
from proto.states import TaskState
from worker.api import Assignment, AssignmentChanges
from worker.task.machine import TaskMachine
from worker.task.phases import Phase

_SERVING = frozenset({Phase.PUBLISHING, Phase.RUNNING})
_AT_REST = frozenset({Phase.ENDED, Phase.REMOVING, Phase.GONE})


def due_stops(machines: Iterable[TaskMachine], waited_seconds: float) -> AssignmentChanges:
    """Return the order to stop all tasks that get no traffic, or have waited for long enough."""
    return AssignmentChanges(
        tuple(
            _stopped(machine.assignment)
            for machine in machines
            if machine.is_assigned
            and machine.phase not in _AT_REST
            and (
                machine.phase not in _SERVING
                or waited_seconds >= DRAIN_TIMEOUT.of(machine.assignment.spec.labels)
            )
        )
    )


def is_any_serving(machines: Iterable[TaskMachine]) -> bool:
    """Tell whether a task still waits for the order to stop."""
    return any(machine.phase in _SERVING for machine in machines)


def seconds_to_stop(machines: Iterable[TaskMachine]) -> float | None:
    """Return the longest grace period of the tasks that are not at rest; None if all are."""
    return max(
        (
            0.0 if machine.prepared is None else machine.prepared.grace_seconds
            for machine in machines
            if machine.phase not in _AT_REST
        ),
        default=None,
    )


def _stopped(assignment: Assignment) -> Assignment:
    desired = max(assignment.task.desired_state, TaskState.SHUTDOWN)
    task = msgspec.structs.replace(assignment.task, desired_state=desired, drain_seconds=0.0)
    return msgspec.structs.replace(assignment, task=task)
