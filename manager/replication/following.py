"""Moves the local volumes that follow a service's new constraints. Pure.

Invariant: while `Homing.moves_along` is set, no constraint releases a home. So neither a failed
move nor an automatic rollback starts a task without its data.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.control.services.control import write_update
from manager.control.services.replicated_volumes import derive_id
from manager.control.specs.service_changes import rolled_back
from manager.orchestrator.waits.dependencies import find_update_wait
from manager.replication.groups import name_node
from manager.replication.local import begin_migration
from manager.store import Transaction, View
from manager.store.volumes.affinity import is_excluded
from manager.store.volumes.following import Cargo, list_due, plan_move
from manager.store.volumes.replicated.rows import MOVE_RETRY_SECONDS
from manager.store.volumes.resolve import ServiceVolumes
from proto.errors import SwarmError
from proto.ids import ServiceID
from proto.objects import (
    Service,
    UpdateCause,
    UpdateReport,
    VolumeOperation,
    VolumeUser,
    spec_version_id,
)
from proto.objects.replication import FAILED, MIGRATE
from proto.services.updatereports import with_report


def move_along(tx: Transaction, service_id: ServiceID) -> None:
    """Take the next step for a service whose volumes move along, one node at a time."""
    service = tx.services.get(service_id)
    if service is None or service.homing is None or not service.homing.moves_along:
        return
    operations, status = _list_operations(tx, service), service.update_status
    due = list_due(ServiceVolumes(tx.to_view(), service))
    if not due:
        # An operation is kept for longer than the cluster may roll the update back by itself.
        is_open = status is not None and (status.state.is_active or status.state.is_paused)
        if not operations and not is_open:
            homing = ServiceVolumes(tx.to_view(), service).homing
            tx.update(replace(service, homing=replace(homing, moves_along=False)))
        return
    is_paused = status is not None and status.state.is_paused
    if is_paused or not all(
        operation.is_tidy for operation in operations if operation.state != FAILED
    ):
        return
    cargo = due[0]
    last = operations[-1] if operations else None
    if last and last.state == FAILED and last.source == cargo.node_id:
        if last.created_at >= _find_start(tx, service) and _roll_back(tx, service, last):
            return
        if not last.is_tidy or (
            last.version > service.asked_version and tx.now < last.updated_at + MOVE_RETRY_SECONDS
        ):
            return
    if find_update_wait(tx, service.id) is None:  # The old tasks serve until a migration has run.
        _begin_move(tx, service, cargo)


def _find_start(view: View, service: Service) -> float:
    """Return when the service got its present spec."""
    status, version = (
        service.update_status,
        view.spec_versions.get(spec_version_id(service.id, service.spec_version)),
    )
    if status is not None and status.state.is_rollback:
        return status.started_at or 0.0
    return version.created_at if version else 0.0


def _list_operations(view: View, service: Service) -> list[VolumeOperation]:
    found = (
        operation
        for operation in view.table(VolumeOperation)
        if operation.kind == MIGRATE and any(u.service_id == service.id for u in operation.users)
    )
    return sorted(found, key=lambda operation: (operation.created_at, operation.id))


def _begin_move(tx: Transaction, service: Service, cargo: Cargo) -> None:
    move, names = plan_move(tx, service, cargo), {row.name for row in cargo.volumes}
    is_busy = any(
        not row.is_tidy and names.intersection(row.names) for row in tx.table(VolumeOperation)
    )
    if move.obstacle or is_busy:
        return  # The update is held, and says so; it is paused after its timeout.
    operation = VolumeOperation(
        id=derive_id(tx, service.id),
        kind=MIGRATE,
        names=tuple(sorted(names)),
        collection=cargo.volumes[0].collection,
        collections={row.name: row.collection for row in cargo.volumes},
        source=cargo.node_id,
        destination=move.destination,
        users=tuple(VolumeUser(service.id, slot) for slot in cargo.slots),
        is_tidy=False,
        message=f"checking that {name_node(tx, move.destination)} can run the tasks",
    )
    begin_migration(tx, operation)


def _roll_back(tx: Transaction, service: Service, failed: VolumeOperation) -> bool:
    """Return to the spec that can run where the data has stayed; tell whether there is one."""
    previous, source = service.previous_spec, tx.nodes.get(failed.source)
    if previous is None or source is None or is_excluded(previous.task, source):
        return False
    before = tx.savepoint()
    try:
        returned = rolled_back(tx, service, now=tx.now, version=tx.version)
        if returned.update_status is not None:
            detail = f"volume {failed.names[0]} could not be moved: {failed.message}"
            report = UpdateReport(cause=UpdateCause.TASK_STUCK, detail=detail)
            status = with_report(returned.update_status, report)
            returned = replace(
                returned, update_status=replace(status, rollback_cause=status.message)
            )
        write_update(tx, returned)
    except SwarmError:  # Its port or image is gone, so the move is tried again instead.
        tx.roll_back(before)
        return False
    return True
