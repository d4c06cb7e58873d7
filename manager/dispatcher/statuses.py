"""Stores the statuses that nodes report of their tasks. Pure.

A status is ignored if it would take a task back to an earlier state, or if the task is not assigned
to the node. `nodeport/access/validation` checks the values of the others.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from manager.store.transaction import Transaction
from manager.store.volumes.locations import note_volume_use
from nodeport.access.log_throttle import KEYS_MAX, Throttle
from nodeport.access.validation import checked_status
from proto.errors import InvalidError
from proto.ids import NodeID, TaskID
from proto.objects import TaskStatus
from proto.sessions.assignments import StatusUpdate
from proto.states import Actor, TaskState, is_transition

COST_CHARACTERS = 256
"""How many characters of a status count as another status. A usual status has fewer."""

_PORT_CHARACTERS = 32
_NUMBER_CHARACTERS = 3


def cost(update: StatusUpdate) -> int:
    """Return how many usual statuses one counts as, by the space that it takes in the log.

    Otherwise a node that an attacker controls could fill the log with long messages.
    """
    status = update.status
    characters = len(status.message) + len(status.err) + len(status.container_id)
    characters += sum(len(port.name) + _PORT_CHARACTERS for port in status.host_ports)
    characters += sum(map(len, (*(status.files or ()), *(status.image_volumes or ()))))
    characters += _NUMBER_CHARACTERS * len(status.closed_ports)
    return 1 + characters // COST_CHARACTERS


class Ignored(msgspec.Struct, frozen=True):
    """A status that was ignored, and the reason."""

    task_id: TaskID
    reason: str


class IgnoredBurst(msgspec.Struct, frozen=True):
    """The ignored statuses of one node since the last log line about them.

    Attributes:
        count: how many there were.
        first: one of them, as an example.
    """

    count: int
    first: Ignored


class IgnoredStatuses:
    """Counts ignored statuses, so that a node which sends thousands gets one log line a minute."""

    def __init__(self) -> None:
        """Begin without any."""
        self._throttle = Throttle()
        self._counts: dict[NodeID, int] = {}

    def note(self, node_id: NodeID, results: Iterable[object], now: float) -> IgnoredBurst | None:
        """Count the ignored statuses of a report; return those to be logged now, if any.

        Args:
            node_id: the node that sent the report.
            results: the results of `write_status` for each status of the report.
            now: seconds, monotonic.
        """
        ignored = [result for result in results if isinstance(result, Ignored)]
        if not ignored:
            return None
        count = self._counts.pop(node_id, 0) + len(ignored)
        if self._throttle.is_due(node_id, now):
            return IgnoredBurst(count, ignored[0])
        while len(self._counts) >= KEYS_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[node_id] = count
        return None


def write_status(tx: Transaction, node_id: NodeID, update: StatusUpdate) -> Ignored | None:
    """Store a status, unless it has to be ignored; then return the reason.

    The status of a task that was removed is ignored without a reason, since the node may have sent
    it before it knew of the removal.
    """
    task = tx.tasks.get(update.task_id)
    if task is None:
        return None
    if task.node_id != node_id:
        return Ignored(task.id, "the task is not assigned to this node")
    try:
        reported = checked_status(update.status, since=task.created_at, now=tx.now)
    except InvalidError as error:
        return Ignored(task.id, error.message)
    status = merge_status(task.status, reported, now=tx.now)
    if status is None:
        old, new = task.status.state.name, update.status.state.name
        return Ignored(task.id, f"invalid task state transition from {old} to {new}")
    if task.desired_state > TaskState.RUNNING and not status.err:
        # The manager has said why it stops the task, which the node does not know.
        status = msgspec.structs.replace(status, err=task.status.err)
    note_volume_use(tx, task, tx.update(msgspec.structs.replace(task, status=status)))
    return None


def merge_status(stored: TaskStatus, reported: TaskStatus, *, now: float) -> TaskStatus | None:
    """Return the status to store, or None if it would take the task back to an earlier state.

    Restart delays and the time-out of an update count from the status's time. So a state that is
    reported again keeps the time that it has, or a node could put them off for ever. A step on the
    way to RUNNING gets the time `now`, or a node whose clock is behind would lose part of the
    time-out.
    """
    if reported.state is not stored.state and not is_transition(
        Actor.AGENT, stored.state, reported.state
    ):
        return None
    running_at = stored.running_at or reported.running_at
    if not running_at and reported.state is TaskState.RUNNING:
        running_at = reported.timestamp
    timestamp = reported.timestamp
    if reported.state is stored.state:
        timestamp = stored.timestamp
    elif reported.state < TaskState.RUNNING:
        timestamp = now
    return msgspec.structs.replace(reported, timestamp=timestamp, running_at=running_at)


def orphan(tx: Transaction, task_id: TaskID, node_id: NodeID) -> bool:
    """Mark a task as ORPHANED because its node was down for too long.

    Returns:
        False if the task was removed, has ended or has another node.
    """
    task = tx.tasks.get(task_id)
    if task is None or task.node_id != node_id:
        return False
    if not is_transition(Actor.LEADER, task.status.state, TaskState.ORPHANED):
        return False
    status = msgspec.structs.replace(
        task.status,
        state=TaskState.ORPHANED,
        timestamp=tx.now,
        message="its node was down for too long",
    )
    tx.update(msgspec.structs.replace(task, status=status))
    return True
