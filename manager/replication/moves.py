"""Moves replicated volumes without a loss: sends ahead, closes them, and switches. Pure.

Invariant: the destination becomes the owner only from the snapshot that the source took after it
had stored a closed row and its last task had ended. So a move waits for no lease.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from manager.replication import operations
from manager.replication.groups import name_node
from manager.replication.observations import Observations
from manager.store import Transaction, View
from manager.store.replicated import is_up, store_volume
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import MOVE, REMOVED

SENDING, CLOSING, STARTING = "sending", "closing", "starting"
_DOWN = "it is down: swarm volume ls shows whether a copy was promoted"
FAILING_SECONDS_MAX = 15.0
"""How long a move bears a node that is silent, or a link that fails."""


def begin_move(
    tx: Transaction, rows: Sequence[ReplicatedVolume], node_id: NodeID, operation_id: str
) -> VolumeOperation:
    """Begin to move volumes that have one owner."""
    operation = VolumeOperation(
        id=operation_id,
        kind=MOVE,
        source=rows[0].owner,
        destination=node_id,
        phase=SENDING,
        message="sending the data ahead",
    )
    return operations.begin_operation(tx, operation, [_aim_at(row, node_id) for row in rows])


def _aim_at(row: ReplicatedVolume, node_id: NodeID) -> ReplicatedVolume:
    standby = row.find_standby(node_id)
    if (standby is None or standby.is_lost) and node_id not in row.former:
        row = operations.add_standby(row, node_id)
    return replace(row, successor=node_id)


def advance_move(tx: Transaction, operation: VolumeOperation, seen: Observations) -> None:
    """Take the next step of a move, if it is due."""
    rows = operations.list_rows(tx, operation)
    if operation.phase == STARTING:
        await_new_owner(tx, operation, seen, f"moved to {name_node(tx, operation.destination)}")
    elif reason := _find_failure(tx, operation, rows, seen):
        for row in rows:
            store_volume(tx, replace(row, move_failed_at=tx.now))
        source = name_node(tx, operation.source)
        until = "" if is_up(tx, operation.source) else " until a copy is promoted"
        message = f"{reason}; it stays on {source}{until}"
        operations.end_operation(tx, operation, message, is_failed=True)
    elif operation.phase == SENDING:
        for row in rows:
            store_volume(tx, _aim_at(row, operation.destination))
        if all(_is_ahead(row, operation, seen) for row in rows):
            closed = [replace(row, is_closed=True) for row in operations.list_rows(tx, operation)]
            message = "stopping the tasks, and sending the rest"
            operations.begin_phase(tx, operation, closed, phase=CLOSING, message=message)
    elif all(finals := [find_final(row, operation, seen) for row in rows]):
        moved = [
            operations.hand_over(tx, row, operation.destination, final)
            for row, final in zip(rows, finals, strict=True)
        ]
        operations.begin_phase(tx, operation, moved, phase=STARTING, message="switching")


def await_new_owner(
    tx: Transaction, operation: VolumeOperation, seen: Observations, result: str
) -> None:
    """End an operation when its destination can start tasks, or has failed to get there."""
    rows, name = operations.list_rows(tx, operation), name_node(tx, operation.destination)
    reports = [seen.find_owner_report(row) for row in rows]
    errors = [report.error for report in reports if report is not None and report.error]
    if all(row.is_ready for row in rows):
        operations.end_operation(tx, operation, result)
    elif errors or not is_up(tx, operation.destination):
        message = f"node {name} owns it now, but {errors[0] if errors else _DOWN}"
        operations.end_operation(tx, operation, message, is_failed=True)


def _is_ahead(row: ReplicatedVolume, operation: VolumeOperation, seen: Observations) -> bool:
    report = seen.find_owner_report(row, operation.serials[row.id])
    link = None if report is None else report.links.get(operation.destination)
    return link is not None and link.is_ahead and row.find_standby(row.successor) is not None


def find_final(row: ReplicatedVolume, operation: VolumeOperation, seen: Observations) -> str:
    """Return the snapshot with all writes, once the destination has it and all the others."""
    source = seen.find_owner_report(row, operation.serials[row.id])
    destination = seen.find_report(row, operation.destination)
    if source is None or destination is None or destination.head != source.final:
        return ""
    removed = {snapshot.id for snapshot in row.snapshots if snapshot.state == REMOVED}
    return source.final if set(source.snapshots) <= removed.union(destination.snapshots) else ""


def _find_failure(
    view: View, operation: VolumeOperation, rows: Sequence[ReplicatedVolume], seen: Observations
) -> str:
    doubt = ""
    for node_id in (operation.source, operation.destination):
        name = name_node(view, node_id)
        if not is_up(view, node_id):
            return f"node {name} is down"
        for row in rows:
            report = seen.find_report(row, node_id, operation.serials[row.id])
            if report is None:
                doubt = f"node {name} does not respond"
            elif report.error:
                seen.note_refusal(row, node_id, report.error)
                return f"node {name}: {report.error}"
            elif (link := report.links.get(operation.destination)) and link.error:
                doubt = f"sending has failed: {link.error}"
    seconds = seen.measure_condition(operation.id, "doubt", holds=bool(doubt))
    if seconds <= FAILING_SECONDS_MAX:
        return ""
    seen.note_refusal(rows[0], operation.destination, doubt)
    return doubt
