"""Stores the bindings that a state implies, when a cluster reaches `VOLUMES_LEVEL`. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volume_homes import rank_use
from manager.store.volumes import legacy, rows
from manager.store.volumes.bindings import bind_slot, note_status, put_volume
from manager.store.volumes.slots import has_run, list_implied, list_task_volumes
from proto.objects import Service
from proto.states import TaskState


def convert_homes(tx: Transaction, before: View) -> None:
    """Store the bindings that the state `before` the new level implies. No task changes."""
    tx.allow_parts()
    for row in legacy.convert_left_data(tx, before):
        put_volume(tx, row)
    for service in sorted(before.services, key=lambda service: service.id):
        _convert_history(tx, service)
        for bound in list_implied(before, service):
            bind_slot(tx, service, bound)
            row = rows.get_volume(tx, bound.volume.node_id, bound.volume.name)
            is_used = bound.slot and rows.find_mount(tx, service.spec.task, bound.source)
            used_at = tx.now if is_used else row.used_at
            tx.update(replace(row, collection=bound.volume.collection, used_at=used_at))
        _bind_started(tx, service)
        tx.update(legacy.forget_homes(service))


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
