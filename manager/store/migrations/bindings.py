"""Turns the forms in which releases up to 0.2 remembered where data is into bindings. Pure.

A task passed its `home` on to the next, a service kept the `homes` of its removed slots, and the
cluster the `LeftData` of removed services.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from manager.store.volumes.affinity import rank_use
from manager.store.volumes.bindings import bind_slot, note_status, put_volume
from manager.store.volumes.slots import has_run, list_implied, list_task_volumes
from proto.ids import NodeID, TaskID
from proto.objects import (
    BackupSet,
    LeftData,
    LocalVolume,
    Service,
    ServiceSpec,
    Task,
    VolumeBinding,
)
from proto.states import TaskState


def bind_volumes(tx: Transaction) -> None:
    """Store the bindings that a state without any implies. No task changes."""
    before = tx.to_view()
    _convert_left_data(tx)
    for service in sorted(before.services, key=lambda service: service.id):
        _convert_history(tx, service)
        for bound in list_implied(before, service, has_waiting=True, homes=service.homes):
            bind_slot(tx, service, bound)
            row = rows.get_volume(tx, bound.volume.node_id, bound.volume.name)
            is_used = bound.slot and rows.find_mount(tx, service.spec.task, bound.source)
            used_at = tx.now if is_used else row.used_at
            tx.update(replace(row, collection=bound.volume.collection, used_at=used_at))
        _bind_started(tx, service)
        tx.update(replace(service, homes={}))
    # A set's record also names slots that have left the volume. If the set lost them here, a
    # restore would take that record for their return.
    for former in before.table(BackupSet):
        tx.update(replace(tx.table(BackupSet).get(former.id) or former, users=former.users))


def bind_leftover_homes(tx: Transaction) -> None:
    """Bind the homes that a pass has written back while the state was being converted."""
    for service in sorted((row for row in tx.services if row.homes), key=lambda row: row.id):
        for bound in list_implied(tx, service, homes=service.homes):
            bind_slot(tx, service, bound)
        tx.update(replace(service, homes={}))


def _convert_left_data(tx: Transaction) -> None:
    """Only the order of the removals is known; it stands for the time until nodes report one."""
    for order, left in enumerate(reversed(tx.require_cluster().left_data), 1):
        for slot, node_id in sorted(left.homes.items()):
            for source in left.volumes:
                if (row := _bind_left(tx, left, slot, node_id, source)) is not None:
                    put_volume(tx, replace(row, used_at=float(order)))
    tx.update(replace(tx.require_cluster(), left_data=()))


def _bind_left(
    view: View, left: LeftData, slot: int, node_id: NodeID, source: str
) -> LocalVolume | None:
    task = Task(TaskID(left.service_id), service_id=left.service_id, slot=slot, node_id=node_id)
    if not (name := rows.expand_for_task(view, source, ServiceSpec(name=left.name), task)):
        return None
    row = rows.get_volume(view, node_id, name)
    others = [b for b in row.bindings if b.service_id != left.service_id]
    binding = VolumeBinding(
        service_id=left.service_id,
        service_name=left.name,
        collection="",
        slots=(*(s for b in row.bindings if b not in others for s in b.slots), slot),
        template=source if rows.is_template(source) else "",
        constraints=left.constraints,
    )
    return replace(row, bindings=(*others, binding))


def _bind_started(tx: Transaction, service: Service) -> None:
    """Treat each process that is not healthy yet as if its start were reported now."""
    for task in sorted(tx.tasks.find("service_id", service.id), key=lambda task: task.id):
        if task.status.state is TaskState.STARTING and task.desired_state is TaskState.RUNNING:
            note_status(tx, replace(task, status=replace(task.status, pid=0)), task)


def _convert_history(tx: Transaction, service: Service) -> None:
    """Bind the tasks in their order, which marks the volumes that slots have left."""
    tasks = filter(has_run, tx.tasks.find("service_id", service.id))
    for task in sorted(tasks, key=lambda task: (rank_use(task), task.id)):
        if (spec := rows.find_spec(tx, task)) is not None:
            for bound in list_task_volumes(tx, spec, task):
                bind_slot(tx, service, bound)
