"""One pass of the leader over a group of volumes. Pure, and idempotent."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from manager.control.services.replicated_volumes import begin_restore, derive_id
from manager.replication import facts, filling, fitness, moves, operations, placement, promotions
from manager.replication.groups import Group, choose_node
from manager.replication.observations import Observations
from manager.replication.problems import find_problems
from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.interruptions.successors import find_unrestartable
from manager.store.volumes.replicated.rows import MOVE_RETRY_SECONDS, is_up, store_volume
from proto.ids import NodeID
from proto.objects import NodeAvailability, ReplicatedVolume, Task, VolumeOperation
from proto.objects.replication import FILL, MOVE, NO_NODE, PROMOTE, RESTORE, RUNNING
from proto.system.storedtimes import has_elapsed


def reconcile_group(tx: Transaction, group: Group, seen: Observations) -> None:
    """Make all changes that a group needs now."""
    for row in group.read_rows(tx):
        _record_reports(tx, row, seen)
    for operation_id in sorted({row.operation_id for row in group.read_rows(tx)} - {""}):
        _advance_operation(tx, operation_id, group, seen)
    rows = [row for row in group.read_rows(tx) if not row.is_removed]
    if rows and not any(row.operation_id or row.origin is not None for row in rows):
        pending = [(row, row.pending_restore) for row in rows if row.pending_restore]
        if pending and all(row.is_ready and is_up(tx, row.owner) for row in rows):
            begin_restore(tx, pending, derive_id(tx, rows[0].id))
        else:
            _begin_needed(tx, rows, group, seen)
    for row in group.read_rows(tx):
        if row.is_removed and not row.former:
            tx.delete(ReplicatedVolume, row.id)
        elif not row.is_removed:
            store_volume(tx, _describe(tx, _place(tx, row, group, seen), group, seen))


def _record_reports(tx: Transaction, row: ReplicatedVolume, seen: Observations) -> None:
    later = facts.find_later_report(row, seen)
    operation = tx.table(VolumeOperation).get(row.operation_id)
    if later is None:
        new = facts.record_reports(tx, row, seen)
        store_volume(tx, facts.note_lost_rollback(row, new, tx.now))
    elif operation is not None:
        operations.end_operation(tx, operation, "the cluster's state was restored", is_failed=True)
    elif not row.is_removed:
        adopted = store_volume(tx, facts.adopt_report(row, later))
        if adopted.owner != row.owner:
            move_backup_set(tx, row.name, row.volume_created_at, row.owner, adopted.owner)


def _advance_operation(
    tx: Transaction, operation_id: str, group: Group, seen: Observations
) -> None:
    operation = tx.table(VolumeOperation).get(operation_id)
    assert operation is not None
    assert operation.state == RUNNING
    if operation.kind == MOVE:
        moves.advance_move(tx, operation, seen)
    elif operation.kind == PROMOTE:
        promotions.advance_promotion(tx, operation, group, seen)
    elif operation.kind == FILL:
        filling.advance_fill(tx, operation, seen)
    else:
        assert operation.kind == RESTORE
        filling.advance_restore(tx, operation, seen)


def _place(view: View, row: ReplicatedVolume, group: Group, seen: Observations) -> ReplicatedVolume:
    if row.origin is not None:
        return placement.place_owner(view, row, group, seen)
    is_working = row.is_ready and is_up(view, row.owner) and not row.operation_id
    return placement.place_standbys(view, row, group, seen) if is_working else row


def _describe(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> ReplicatedVolume:
    awaited = (node_id for node_id in row.members if is_up(view, node_id))
    if not seen.is_informed and not all(node_id in seen.heard for node_id in awaited):
        return row
    return replace(row, problems=tuple(find_problems(view, row, group, seen)))


def _begin_needed(
    tx: Transaction, rows: Sequence[ReplicatedVolume], group: Group, seen: Observations
) -> None:
    """Begin the promotion or the move that volumes need, if any."""
    anchor = group.find_anchor(tx)
    if orphans := [row for row in rows if not is_up(tx, row.owner)]:
        orphans = [row for row in orphans if row.owner == orphans[0].owner]
        # A rebooting owner is back with all writes before its run's deadline, or the mark goes.
        is_awaited = (owner := tx.nodes.get(orphans[0].owner)) is not None and owner.awaits_reboot
        candidates = promotions.list_candidates(tx, orphans, seen, {})
        is_allowed = any(promotions.is_within_max_loss(orphans, found) for found in candidates)
        if is_allowed and not is_awaited and not group.find_obstacle(tx, orphans[0].owner):
            promotions.begin_promotion(tx, orphans, derive_id(tx, orphans[0].id), 0.0)
        return
    destination = anchor or rows[0].owner
    is_locking = _is_locking(rows[0], destination, seen) and not find_unrestartable(
        tx, group.services
    )
    is_leaving = not anchor and (is_locking or _must_leave(tx, destination, group))
    checked, among = ((), []) if anchor or is_leaving else _plan_escape(tx, rows, group, seen)
    is_leaving = is_leaving or bool(among)
    if not is_leaving and all(row.owner == destination for row in rows):
        for row in rows:
            store_volume(tx, replace(row, move_failed_at=0.0, move_error=""))
        return
    if any(
        not has_elapsed(row.move_failed_at, MOVE_RETRY_SECONDS, tx.now) or not row.is_ready
        for row in rows
    ):
        return
    if is_leaving:
        destination = choose_destination(tx, rows, group, seen, among)
    away = [row for row in rows if row.owner != destination]
    if is_up(tx, destination):
        away = [row for row in away if row.owner == away[0].owner]
        moves.begin_move(tx, away, destination, derive_id(tx, away[0].id), checked)
    elif group.list_eligible(tx) or any(row.move_error for row in rows):
        # Tasks that wait for the move have to learn that none comes.
        for row in rows:
            store_volume(tx, replace(row, move_failed_at=tx.now))


def _plan_escape(
    view: View, rows: Sequence[ReplicatedVolume], group: Group, seen: Observations
) -> tuple[Sequence[Task], list[NodeID]]:
    """Return the tasks of an owner that cannot run them, and the nodes that could."""
    stranding = fitness.find_stranding(view, rows[0], group, seen)
    is_split = any(row.owner != rows[0].owner for row in rows)
    if stranding is None or is_split or find_unrestartable(view, group.services):
        return (), []
    return stranding.tasks, fitness.list_destinations(view, group, stranding, seen)


def _is_locking(row: ReplicatedVolume, node_id: NodeID, seen: Observations) -> bool:
    report = seen.find_report(row, node_id)
    return report is not None and report.is_leaving


def _must_leave(view: View, node_id: NodeID, group: Group) -> bool:
    node = view.nodes.get(node_id)
    assert node is not None
    is_drained = node.spec.availability is NodeAvailability.DRAIN or node.awaits_reboot
    return is_drained or node.is_shutting_down or not group.is_suited(view, node)


def choose_destination(
    view: View,
    rows: Sequence[ReplicatedVolume],
    group: Group,
    seen: Observations,
    among: Sequence[NodeID] = (),
) -> NodeID:
    """Return the node to which volumes move: one with copies if possible; "" if none fits."""
    owner = view.nodes.get(rows[0].owner)
    is_urgent = (
        owner is not None and (owner.is_shutting_down or owner.awaits_reboot)
    ) or _is_locking(rows[0], rows[0].owner, seen)
    # Another move to a node on which the tasks did not start would be another outage.
    avoided = {
        o.source for o in view.table(VolumeOperation) if o.undoes and rows[0].id in o.serials
    }
    fitting = [
        node_id
        for node_id in among or group.list_fitting(view)
        if node_id != rows[0].owner and node_id not in avoided
        if not any(seen.is_refused(r, node_id) or _is_locking(r, node_id, seen) for r in rows)
    ]
    if not is_urgent and rows[0].move_error:
        fitting = seen.select_least_refused(rows[0], fitting)
    for node_id in fitting:
        if all(row.owner == node_id or promotions.find_copy(row, node_id, seen) for row in rows):
            return node_id
    if is_urgent:
        return NO_NODE  # There is no time for a whole copy.
    partial = (node_id for node_id in fitting if any(node_id in row.members for row in rows))
    return next(partial, NO_NODE) or choose_node(view, group, seen, rows, fitting)
