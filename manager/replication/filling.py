"""Follows an owner that fills a new volume, or returns one to a snapshot. Pure.

A conversion has two steps. While the row is closed, the owner copies the local volume and leaves it
as it is, so a failure only removes the row. Once the row is open, it puts the local volume into
the trash.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.replication import operations
from manager.replication.groups import name_node
from manager.replication.observations import Observations
from manager.replication.promotions import find_copy
from manager.store import Transaction
from manager.store.database_passwords import follow_return
from manager.store.interruptions.lifecycle import (
    begin_interruption,
)
from manager.store.interruptions.successors import (
    list_running,
)
from manager.store.volumes.replicated.rows import is_up, list_users, store_volume
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import FILL
from proto.volumes.replication.reports import NO_SPACE
from proto.volumes.replication.snapshots import get_time

COPYING, SWITCHING, ADOPTING = "copying", "switching", "adopting"
_SENDING_SECONDS_MAX = 15.0


def begin_fill(tx: Transaction, row: ReplicatedVolume, operation_id: str) -> VolumeOperation:
    """Have the owner of a volume copy its origin."""
    assert row.origin is not None
    is_conversion = bool(row.origin.former_name)
    operation = VolumeOperation(
        id=operation_id,
        kind=FILL,
        destination=row.owner,
        phase=COPYING,
        interruption=begin_interruption(list_running(tx, list_users(tx, row.name))),
        message=f"{'stopping the tasks, and ' if is_conversion else ''}copying the data",
    )
    return operations.begin_operation(tx, operation, [replace(row, is_closed=is_conversion)])


def advance_fill(tx: Transaction, operation: VolumeOperation, seen: Observations) -> None:
    """Take the next step of a conversion, a clone or an adoption, if it is due."""
    (row,), name = operations.list_rows(tx, operation), name_node(tx, operation.destination)
    report = seen.find_owner_report(row, operation.serials[row.id])
    if row.origin is None:
        results = {SWITCHING: operation.message, ADOPTING: f"adopted on {name}"}
        result = results.get(operation.phase, f"created on {name}")
        operations.end_operation(tx, operation, result)
    elif operation.phase == SWITCHING:
        if row.owner not in tx.nodes:
            operations.end_operation(tx, operation, "its node was removed", is_failed=True)
    elif not is_up(tx, row.owner) or (report is not None and report.error):
        reason = report.error if report is not None and report.error else "it is down"
        reason = f"the data needs a larger size ({reason})" if NO_SPACE in reason else reason
        operations.end_operation(tx, operation, f"node {name}: {reason}", is_failed=True)
        if not row.origin.left_copy:  # That has the only data, so its node goes on trying.
            operations.mark_removed(tx, row)
    elif row.is_closed and report is not None and report.is_active:
        former = row.origin.former_name
        message = f"replicated; the local data goes to the trash of {name} as {former}"
        opened = [replace(row, is_closed=False)]
        operations.begin_phase(tx, operation, opened, phase=SWITCHING, message=message)


def advance_restore(tx: Transaction, operation: VolumeOperation, seen: Observations) -> None:
    """End a restore when all owners have done it, or one cannot."""
    kept, rows, is_sent = [], operations.list_rows(tx, operation), True
    lost = [row.owner for row in rows if not is_up(tx, row.owner)]
    if lost:
        for row in rows:
            store_volume(tx, replace(row, pending_restore=row.restoring))
        message = (
            f"node {name_node(tx, lost[0])} is down; the tasks wait, and the restore is repeated "
            "when it returns or a copy is promoted"
        )
        operations.end_operation(tx, operation, message, is_failed=True)
        return
    for row in rows:
        report = seen.find_owner_report(row, operation.serials[row.id])
        if report is not None and report.replaced == row.replaced and report.final:
            kept += [snapshot.name for snapshot in row.snapshots if snapshot.id == row.replaced]
            copies = (find_copy(row, s.node_id, seen) for s in row.standbys if is_up(tx, s.node_id))
            is_sent &= all(copy.head == report.final for copy in copies if copy is not None)
        elif report is not None and report.error:
            reason = report.error
            message = (
                f"node {name_node(tx, row.owner)}: {reason}; a snapshot of the kind replaced in "
                f"swarm volume snapshot ls {row.name} shows that the restore has happened"
            )
            if len(operation.names) > 1:
                name = next((s.name for s in row.snapshots if s.id == row.restoring), "SNAPSHOT")
                message += f"; then run swarm volume snapshot restore VOLUME {name} for the rest"
            operations.end_operation(tx, operation, message, is_failed=True)
            return
    # A fail-over to a copy from before the restore would undo it.
    is_restored = len(kept) == len(operation.names)
    waited = seen.measure_condition(operation.id, "sending", holds=is_restored)
    if is_restored and (is_sent or waited > _SENDING_SECONDS_MAX):
        for row in rows:
            follow_return(tx, row, row.owner, get_time(row.restoring))
        message = f"restored; the former state is the snapshot {kept[0]}"
        operations.end_operation(tx, operation, message)
