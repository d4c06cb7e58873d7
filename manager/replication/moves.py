"""Moves replicated volumes without a loss: sends ahead, closes them, and switches. Pure.

Invariant: the destination becomes the owner only from the snapshot that the source took after it
had stored a closed row and its last task had ended. So a move waits for no lease.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from manager.replication import operations
from manager.replication.groups import find_group, name_node
from manager.replication.observations import Observations
from manager.store import Transaction, View
from manager.store.interruptions.lifecycle import (
    begin_interruption,
)
from manager.store.interruptions.successors import (
    find_misfit,
    list_needed,
    list_running,
)
from manager.store.volumes.replicated.rows import is_up, store_volume
from proto.ids import NodeID
from proto.objects import Departure, ReplicatedVolume, Task, VolumeOperation
from proto.objects.replication import MOVE, REMOVED

SENDING, CLOSING, STARTING = "sending", "closing", "starting"
_DOWN = "it is down: swarm volume ls shows whether a copy was promoted"
FAILING_SECONDS_MAX = 15.0
"""How long a move bears a node that is silent, or a link that fails."""
FINAL_SECONDS_MAX = 3.0
"""How long it waits for the final snapshot to reach the other standbys too."""


def begin_move(
    tx: Transaction,
    rows: Sequence[ReplicatedVolume],
    node_id: NodeID,
    operation_id: str,
    checked: Sequence[Task] = (),
) -> VolumeOperation:
    """Begin to move volumes with one owner. The destination checks `checked`, or what runs."""
    operation = VolumeOperation(
        id=operation_id,
        kind=MOVE,
        source=rows[0].owner,
        destination=node_id,
        phase=SENDING,
        message="sending the data ahead",
        unchecked=operations.list_unchecked(tx, checked or _list_moving(tx, rows[0])),
    )
    return operations.begin_operation(tx, operation, [_aim_at(row, node_id) for row in rows])


def _list_moving(view: View, row: ReplicatedVolume) -> list[Task]:
    """Return the tasks that run on a volume's owner, or wait because its host shuts down."""
    owner, services = view.nodes.get(row.owner), find_group(view, row).services
    if owner is not None and owner.is_shutting_down:
        return list_needed(view, services)
    return [task for task in list_running(view, services) if task.node_id == row.owner]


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
        _fail_move(tx, operation, reason, tx.now)
    elif operation.phase == SENDING:
        for row in rows:
            store_volume(tx, _aim_at(row, operation.destination))
        if not operation.unchecked and all(_is_ahead(row, operation, seen) for row in rows):
            _close_volumes(tx, operation, seen)
    elif all(finals := [find_final(row, operation, seen) for row in rows]):
        is_lacking = any(map(partial(_lacks_final, tx, seen), rows, finals, strict=True))
        waited = seen.measure_condition(operation.id, "final", holds=is_lacking)
        if is_lacking and waited < FINAL_SECONDS_MAX:
            return
        moved = [
            operations.hand_over(tx, row, operation.destination, final)
            for row, final in zip(rows, finals, strict=True)
        ]
        if operation.undoes:
            moved = [
                replace(row, move_failed_at=tx.now, move_error=rows[0].move_error) for row in moved
            ]
        operations.begin_phase(tx, operation, moved, phase=STARTING, message="switching")


def _lacks_final(view: View, seen: Observations, row: ReplicatedVolume, final: str) -> bool:
    """Tell whether a standby may share no snapshot with the next owner, and so get a whole copy."""
    reports = (seen.find_report(row, s.node_id) for s in row.standbys if is_up(view, s.node_id))
    return any(report is not None and report.head not in {"", final} for report in reports)


def _close_volumes(tx: Transaction, operation: VolumeOperation, seen: Observations) -> None:
    """Stop the tasks, unless the nodes have changed while the data was sent ahead."""
    rows = operations.list_rows(tx, operation)
    source, destination = tx.nodes.get(operation.source), tx.nodes.get(operation.destination)
    assert source is not None
    assert destination is not None
    if any(n.absence and n.absence.departure is Departure.RESTART for n in (source, destination)):
        return  # Its daemon returns, or the move fails for its silence.
    tasks = [] if operation.undoes else _list_moving(tx, rows[0])
    if reason := find_misfit(tx, tasks, destination):
        reject_destination(tx, operation, f"node {destination.name} {reason}", seen)
        return
    operations.begin_phase(
        *(tx, operation, [replace(row, is_closed=True) for row in rows]),
        phase=CLOSING,
        message="stopping the tasks, and sending the rest",
        interruption=begin_interruption(tasks, operation.interruption),
    )


def reject_destination(
    tx: Transaction, operation: VolumeOperation, reason: str, seen: Observations
) -> None:
    """End a move whose destination cannot run the tasks. Each other node gets one try at once."""
    row = operations.list_rows(tx, operation)[0]
    is_repeated = operation.destination in seen.list_refusals(row)
    seen.note_refusal(row, operation.destination, reason)
    _fail_move(tx, operation, reason, tx.now if is_repeated else row.move_failed_at)


def _fail_move(tx: Transaction, operation: VolumeOperation, reason: str, failed_at: float) -> None:
    for row in operations.list_rows(tx, operation):
        store_volume(tx, replace(row, move_failed_at=failed_at, move_error=reason))
    until = "" if is_up(tx, operation.source) else " until a copy is promoted"
    message = f"{reason}; it stays on {name_node(tx, operation.source)}{until}"
    operations.end_operation(tx, operation, message, is_failed=True)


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
