"""Begins and ends the operations on replicated volumes, and changes a volume's owner. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.interruptions.lifecycle import (
    is_awaited,
)
from manager.store.interruptions.successors import (
    find_next_version,
)
from manager.store.volumes.replicated.rows import store_volume
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, Task, VolumeOperation, VolumeStandby, spec_version_id
from proto.objects.replication import DONE, FAILED, NO_NODE, REMOVED, RUNNING, WANTED

KEPT_SECONDS = 3600.0
"""How long the result of an operation is kept."""
_IDLE: dict[str, Any] = {
    "is_closed": False,
    "successor": NO_NODE,
    "restoring": "",
    "replaced": "",
    "operation_id": "",
}


def list_rows(view: View, operation: VolumeOperation) -> list[ReplicatedVolume]:
    """Return the volumes of a running operation."""
    rows = map(view.table(ReplicatedVolume).get, operation.serials)
    return [row for row in rows if row is not None and row.operation_id == operation.id]


def list_unchecked(view: View, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the spec versions that a destination has to check."""
    return tuple(sorted({spec_version_id(t.service_id, find_next_version(view, t)) for t in tasks}))


def begin_operation(
    tx: Transaction, operation: VolumeOperation, rows: Sequence[ReplicatedVolume]
) -> VolumeOperation:
    """Store an operation with the changed rows of its first step."""
    rows = [store_volume(tx, replace(row, operation_id=operation.id)) for row in rows]
    names, serials = tuple(row.name for row in rows), {row.id: row.serial for row in rows}
    return tx.create(
        replace(operation, names=names, serials=serials, collection=rows[0].collection)
    )


def begin_phase(
    tx: Transaction, operation: VolumeOperation, rows: Iterable[ReplicatedVolume], **changes: Any
) -> None:
    """Store the changed rows of an operation's next step."""
    serials = {row.id: store_volume(tx, row).serial for row in rows}
    tx.update(replace(operation, serials=serials, **changes))


def end_operation(
    tx: Transaction, operation: VolumeOperation, message: str, *, is_failed: bool = False
) -> None:
    """Store an operation's result, and open its volumes for tasks."""
    for row in list_rows(tx, operation):
        if row.is_revoked:
            row = replace(row, is_revoked=False, is_ready=False, epoch=row.epoch + 1)  # noqa: PLW2901 -- its next version
        store_volume(tx, replace(row, **_IDLE))
    stored = tx.table(VolumeOperation).get(operation.id)
    assert stored is not None
    tx.update(replace(stored, state=FAILED if is_failed else DONE, message=message))


def list_expired(view: View, now: float) -> list[str]:
    """Return the operations that nobody needs any more."""
    return [
        operation.id
        for operation in view.table(VolumeOperation)
        if operation.state != RUNNING
        and operation.is_tidy
        and not is_awaited(operation.interruption, operation.state)
        and now > operation.updated_at + KEPT_SECONDS
    ]


def add_standby(row: ReplicatedVolume, node_id: NodeID, succeeded_at: str = "") -> ReplicatedVolume:
    """Return a row with a standby whose copy, if it has one, needs a new confirmation."""
    others = (standby for standby in row.standbys if standby.node_id != node_id)
    keeps_head = any(s.keeps_head for s in row.standbys if s.node_id == node_id)
    new = VolumeStandby(
        node_id, since=row.serial + 1, succeeded_at=succeeded_at, keeps_head=keeps_head
    )
    return replace(row, standbys=(*others, new))


def drop_standby(row: ReplicatedVolume, node_id: NodeID) -> ReplicatedVolume:
    """Return a row that has a standby delete its copy."""
    others = tuple(standby for standby in row.standbys if standby.node_id != node_id)
    return replace(row, standbys=others, former=(*row.former, node_id))


def hand_over(
    tx: Transaction, row: ReplicatedVolume, node_id: NodeID, snapshot: str
) -> ReplicatedVolume:
    """Return a row whose owner is a standby that begins from a snapshot, and move its backups."""
    move_backup_set(tx, row.name, row.volume_created_at, row.owner, node_id)
    if row.owner in tx.nodes:
        row = add_standby(row, row.owner, snapshot)
    return replace(
        row,
        owner=node_id,
        epoch=row.epoch + 1,
        standbys=tuple(standby for standby in row.standbys if standby.node_id != node_id),
        start_from=snapshot,
        is_ready=False,
        is_closed=False,
        is_revoked=False,
        successor=NO_NODE,
        move_failed_at=0.0,
        move_error="",
        # The former owner may have taken these, and one ID must not name two states.
        snapshots=tuple(
            replace(found, state=REMOVED) if found.state == WANTED else found
            for found in row.snapshots
        ),
    )


def mark_removed(tx: Transaction, row: ReplicatedVolume) -> None:
    """Have all nodes delete their copies of a volume, whose name is free from now on."""
    row = replace(row, former=(*row.former, *row.members), owner=NO_NODE, standbys=(), **_IDLE)
    store_volume(tx, replace(row, is_removed=True, epoch=row.epoch + 1, problems=(), snapshots=()))
