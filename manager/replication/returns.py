"""Follows the tasks after an operation, and takes a move back if they do not start. Pure.

Invariant: going back is an ordinary move in the other direction, so it loses nothing that a failing
task has written. It happens once, and never after a restore or a promotion.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.control.services.replicated_volumes import derive_id
from manager.replication import moves
from manager.replication.groups import find_group, name_node
from manager.store import Transaction, View
from manager.store.database_passwords import await_password
from manager.store.interruptions.lifecycle import advance_interruption
from manager.store.interruptions.successors import find_misfit, ignore_drain
from manager.store.volumes.replicated.rows import find_volume, is_up, list_mounted
from proto.objects import Node, ReplicatedVolume, Task, VolumeOperation
from proto.objects.backups import Interruption
from proto.objects.replication import DONE, MIGRATE, MOVE, RESTORE


def follow_tasks(tx: Transaction, operation_id: str) -> None:
    """Store whether the tasks of an operation that has ended run again."""
    if (operation := tx.table(VolumeOperation).get(operation_id)) is None:
        return
    interruption = advance_interruption(tx, operation.interruption, operation.state, tx.now)
    for name in operation.names if operation.kind == RESTORE else ():
        if interruption is not None and (row := find_volume(tx, name)):
            interruption = await_password(tx, interruption, row.owner, name)
    if interruption is None or interruption == operation.interruption:
        return
    tx.update(replace(operation, interruption=interruption))
    source = tx.nodes.get(operation.source)
    if not interruption.error or source is None or not _may_go_back(tx, operation):
        return
    again = Interruption(tasks=interruption.tasks)
    if operation.kind == MOVE and _fits(tx, again, ignore_drain(source)):
        _move_back(tx, operation, again)
    elif operation.kind == MIGRATE and _fits(tx, again, source):
        _migrate_back(tx, operation, again)


def _may_go_back(view: View, operation: VolumeOperation) -> bool:
    is_overtaken = any(
        other.id != operation.id
        and other.created_at >= operation.created_at
        and not set(other.names).isdisjoint(operation.names)
        for other in view.table(VolumeOperation)
    )
    is_complete = (
        operation.state == DONE and operation.is_tidy and is_up(view, operation.destination)
    )
    return is_complete and not operation.undoes and not is_overtaken


def _fits(view: View, interruption: Interruption, node: Node) -> bool:
    tasks: list[Task] = []
    for stopped in interruption.tasks:
        slot = view.tasks.find("slot", (stopped.service_id, stopped.slot))
        tasks += sorted(slot, key=lambda task: (task.created_at, task.id))[-1:]
    return is_up(view, node.id) and not find_misfit(view, tasks, node)


def _move_back(tx: Transaction, operation: VolumeOperation, interruption: Interruption) -> None:
    first = tx.table(ReplicatedVolume).get(min(operation.serials))
    if first is None or first.is_removed:
        return
    group = find_group(tx, first)
    if set(group.ids) != set(operation.serials) or group.find_anchor(tx):
        return  # They have joined other volumes, and would follow those again.
    error = f"its tasks did not start on {name_node(tx, operation.destination)}"
    rows = [replace(row, move_error=error) for row in group.read_rows(tx)]
    if all(row.owner == operation.destination and not row.operation_id for row in rows):
        back = moves.begin_move(tx, rows, operation.source, derive_id(tx, operation.id))
        tx.update(replace(back, undoes=operation.id, interruption=interruption, unchecked=()))


def _migrate_back(tx: Transaction, operation: VolumeOperation, interruption: Interruption) -> None:
    services = filter(None, (tx.services.get(user.service_id) for user in operation.users))
    if any(row.operation_id for service in services for row in list_mounted(tx, service.spec.task)):
        return  # The tasks only wait for replicated volumes that are following.
    back = VolumeOperation(
        id=derive_id(tx, operation.id),
        kind=MIGRATE,
        names=operation.names,
        collection=operation.collection,
        collections=operation.collections,
        source=operation.destination,
        destination=operation.source,
        users=operation.users,
        is_tidy=False,
        message="stopping the tasks",
        interruption=interruption,
        undoes=operation.id,
    )
    tx.create(back)
