"""What other features ask and tell about the nodes with a service's local volumes. Pure.

Bindings are the record, and volumes outlive their service: a new service with the same name
continues with those of the removed one. `manager.store.volumes` is loaded only with the first
service that has a volume.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.ids import NodeID
from proto.objects import (
    Homing,
    LocalVolume,
    Service,
    ServiceSpec,
    Task,
    VolumeUser,
    is_job,
    spec_version_id,
)
from proto.services.restarts import is_replaced
from proto.states import TaskState
from scheduler import volumes_on_nodes

# ruff: noqa: PLC0415 -- see above


def has_volumes(view: View, spec: ServiceSpec) -> bool:
    """Tell whether a service has bindings, or may get some."""
    is_known = view.table(LocalVolume).count("service", spec.name) > 0
    is_mounting = any(mount.type == "volume" for mount in spec.task.container.mounts)
    return is_known or is_mounting


def note_volume_use(tx: Transaction, old: Task, new: Task) -> None:
    """Update the bindings after a task's status has changed."""
    row = tx.spec_versions.get(spec_version_id(new.service_id, new.spec_version))
    if row is not None and row.spec.task.container.mounts and volumes_on_nodes(row.spec.task):
        from manager.store.volumes.bindings import note_status

        note_status(tx, old, new)
    is_rejected = new.status.state is TaskState.REJECTED and not old.status.state.is_terminal
    if is_rejected and row is not None and new.status.image_volumes is not None:
        from manager.store.volumes.imagevolumes import note_rejection

        note_rejection(tx, new)


def homes_of(view: View, service: Service) -> dict[int, NodeID]:
    """Return the node with the data of each slot of a service, also of removed slots."""
    if has_volumes(view, service.spec):
        from manager.store.volumes.resolve import ServiceVolumes

        return ServiceVolumes(view, service).list_homes()
    return {}


def list_data_nodes(view: View, service: Service) -> set[NodeID]:
    """Return the nodes with data of a service; a slot that waits may have it on several."""
    nodes = set(homes_of(view, service).values())
    if has_volumes(view, service.spec):
        from manager.store.volumes.rows import list_bindings

        pairs = (pair for pair in list_bindings(view, service) if not pair[0].target)
        sources = volumes_on_nodes(service.spec.task)
        nodes.update(r.node_id for r, b in pairs if b.slots and (b.template or r.name) in sources)
    return nodes


def leave_data(tx: Transaction, service: Service) -> None:
    """Store where the volumes and paths of a service are that is being removed."""
    if has_volumes(tx, service.spec):
        from manager.store.volumes.bindings import keep_bindings

        keep_bindings(tx, service)
    leave_paths(tx, service.spec, None)


def leave_paths(tx: Transaction, spec: ServiceSpec, successor: ServiceSpec | None) -> None:
    """Store where the paths of a spec are that its successor does not have."""
    if any(mount.type == "bind" for mount in spec.task.container.mounts):
        from manager.store.volumes.paths import remember_paths

        remember_paths(tx, spec, successor)


def inherit_data(view: View, service: Service) -> Service:
    """Return a new service that leaves a removed one's data only for other constraints than its."""
    if not has_volumes(view, service.spec):
        return service
    from manager.store.volumes.hostnames import inherit_hostnames
    from manager.store.volumes.rows import list_inherited

    service = inherit_hostnames(view, service)
    if not (inherited := list_inherited(view, service)):
        return service
    _, binding = inherited[-1]
    return replace(service, homing=Homing(constraints=binding.constraints))


def _records_run(view: View, service: Service, task: Task) -> bool:
    """Tell whether a service would do its work again without the row of a task."""
    if service.is_one_off or is_job(service.spec.mode):
        return True
    is_done = task.status.state is TaskState.COMPLETE and not is_replaced(
        task, service.spec.task.restart
    )
    return is_done and has_volumes(view, service.spec)


def move_homes(
    tx: Transaction, name: str, users: Sequence[VolumeUser], source: NodeID, destination: NodeID
) -> None:
    """Make a node the home of the slots that had a volume on another one."""
    from manager.store.volumes.bindings import move_bindings, store_implied

    for service in filter(None, map(tx.services.get, sorted({user.service_id for user in users}))):
        slots = {user.slot for user in users if user.service_id == service.id and user.slot}
        if has_volumes(tx, service.spec):
            store_implied(tx, service)
        for task in list(tx.tasks.find("service_id", service.id)):
            if task.slot not in slots:
                continue
            # During a paused update, a rejected task is what keeps its slot at the former version.
            is_former = task.spec_version != service.spec_version
            never_ran = task.status.state.is_terminal and not task.status.running_at
            is_waiting = task.status.state <= TaskState.PENDING and not task.node_id
            if is_waiting or (is_former and never_ran):
                tx.update(replace(task, home=destination))
            elif source in {task.node_id, task.home} and not _records_run(tx, service, task):
                tx.delete(Task, task.id)  # It would lead the next ones back to the source.
    move_bindings(tx, name, source, destination)
