"""The states of tasks, and which part of the system may make which transition.

The numbers are SwarmKit's (`api/types.proto`); the transitions are those of its TLA+ model
(`design/tla/Tasks.tla`). A state never goes back. A transition that is not allowed is a bug, so it
raises at once.
"""

from __future__ import annotations

from enum import Enum, IntEnum

from proto.errors import InvariantViolationError

MEMORY_LIMIT_REACHED = "its memory limit was reached"
"""How the error of a task ends that the kernel has killed for memory."""
NODE_OUT_OF_MEMORY = "its node ran out of memory"
"""The same, if the task had not reached a limit of its own."""
NOT_MONITORED = "while it was not monitored"
"""Ends the error of a task that a starting daemon has found dead, as after a power failure."""
GIVEN_WAY = "stopped before its replacement started, to free its port or its capacity on the node"
"""The error of a task whose successor could not be prepared or started beside it."""
IMAGE_VOLUMES_MISMATCH = "the service's mounts do not match the volumes of its image: "
"""Begins the error of a task that lacks mounts for its image's `VOLUME`s; they follow as JSON."""
CLOSED_PORTS = " without listening on routed port "
"""Comes before the closed ports in a task's message."""


class TaskState(IntEnum):
    """The state of a task; desired states have this type, too."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def is_terminal(self) -> bool:
        """Tell whether a task in this observed state will never run again."""
        return self > TaskState.RUNNING


class Actor(Enum):
    """A part of the system that changes the observed state of tasks."""

    ORCHESTRATOR = "orchestrator"
    ALLOCATOR = "allocator"
    SCHEDULER = "scheduler"
    AGENT = "agent"
    LEADER = "leader"


_S = TaskState
_FORWARD = (_S.ASSIGNED, _S.ACCEPTED, _S.PREPARING, _S.READY, _S.STARTING, _S.RUNNING)
_ENDS = (_S.COMPLETE, _S.SHUTDOWN, _S.FAILED)


def _agent_transitions() -> frozenset[tuple[TaskState, TaskState]]:
    """List the transitions that an agent may report.

    Agents send statuses in batches, so a report may skip states. As in SwarmKit, a task may end
    before it was RUNNING: as SHUTDOWN if it was stopped on request, as FAILED if its start failed.
    """
    pairs = {(old, new) for i, old in enumerate(_FORWARD) for new in _FORWARD[i + 1 :]}
    pairs |= {(old, _S.REJECTED) for old in _FORWARD[:-1]}
    pairs |= {(old, end) for old in _FORWARD for end in _ENDS}
    return frozenset(pairs)


TRANSITIONS: dict[Actor, frozenset[tuple[TaskState, TaskState]]] = {
    Actor.ORCHESTRATOR: frozenset(),  # only creates: nothing -> NEW
    Actor.ALLOCATOR: frozenset({(_S.NEW, _S.PENDING)}),
    Actor.SCHEDULER: frozenset({(_S.PENDING, _S.ASSIGNED)}),
    Actor.AGENT: _agent_transitions(),
    Actor.LEADER: frozenset((old, _S.ORPHANED) for old in _FORWARD),
}

DESIRED_STATES = (_S.READY, _S.RUNNING, _S.COMPLETE, _S.SHUTDOWN, _S.REMOVE)


def is_transition(actor: Actor, old: TaskState, new: TaskState) -> bool:
    """Tell whether `actor` may move a task's observed state from `old` to `new`."""
    return (old, new) in TRANSITIONS[actor]


def check_transition(actor: Actor, old: TaskState, new: TaskState, task_id: str) -> None:
    """Raise `InvariantViolationError` unless `actor` may make this transition."""
    if not is_transition(actor, old, new):
        message = f"{actor.value} may not move task {task_id} from {old.name} to {new.name}"
        raise InvariantViolationError(message)
