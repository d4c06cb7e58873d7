"""Checks what a service's new spec would do to its tasks and data, before it is stored. Pure."""

from __future__ import annotations

from manager.access.actions import SCHEDULE
from manager.access.caller import caller_of, rights_in
from manager.access.rights import denial
from manager.control.specs.authorization import volume_names
from manager.store import View
from manager.store.images.missing import refuse_missing_image
from manager.store.volumes.affinity import is_bound, is_excluded
from manager.store.volumes.locations import list_data_nodes
from proto.access.collections import SYSTEM, collection_of_node
from proto.objects import Service, is_global, ownership_of
from proto.states import TaskState
from scheduler import has_eligible
from scheduler.filters import may_use_node


def check_disruption(view: View, service: Service, former: Service | None) -> list[str]:
    """Refuse a change that cannot run, and return warnings about stranded tasks.

    Args:
        view: the state of the cluster, for the author of the change.
        service: the service after the change.
        former: the service until now; None if it is new.

    Raises:
        PreconditionError: the cluster's store has lost the image.
        DeniedError: the author may not use a node on which the service runs or has its data,
            or a volume that it mounts there.
    """
    refuse_missing_image(view, service.spec, former.spec if former else None)
    if former is not None and service.spec.task == former.spec.task:
        return []
    if former is not None:
        _refuse_lost_nodes(view, service, former)
        _refuse_lost_volumes(view, service, former)
    return [*_warn_of_no_node(view, service, former), *_warn_of_kept_volumes(service, former)]


def _refuse_lost_nodes(view: View, service: Service, former: Service) -> None:
    old, new = former.spec.task, service.spec.task
    if old.ownership == new.ownership:
        return
    tasks = view.tasks.find("service_id", service.id)
    used = {task.node_id for task in tasks if task.desired_state <= TaskState.RUNNING}
    homes = list_data_nodes(view, service) if is_bound(new) else set()
    has_node = has_eligible(new, view.nodes)
    # Replicas without data lose nothing by leaving the managers, where users never start tasks.
    may_leave_managers = not is_global(service.spec.mode) and has_node
    for node in filter(None, map(view.nodes.get, sorted(used | homes))):
        if not may_use_node(old, node) or may_use_node(new, node):
            continue
        if has_node and is_excluded(new, node):
            continue
        collection = collection_of_node(node)
        if collection == SYSTEM and may_leave_managers and node.id not in homes:
            continue
        rights = rights_in(view)
        where = f"collection {collection}" if view.shows(node) else "the collection of a node"
        has = "has its data" if node.id in homes else "runs"
        raise denial(
            rights.name,
            SCHEDULE,
            f"{where}, where service {service.spec.name} {has}: new tasks could not start there",
        )


def _refuse_lost_volumes(view: View, service: Service, former: Service) -> None:
    old, new, caller = former.spec.task, service.spec.task, caller_of(view)
    if caller is None or not caller.volumes:
        return
    kept = volume_names(old) & volume_names(new)
    used = {task.node_id for task in view.tasks.find("service_id", service.id)}
    used.update(list_data_nodes(view, service))
    for (node_id, name), volume in sorted(caller.volumes.items()):
        if name not in kept or node_id not in used or volume.missing_action(ownership_of(old)):
            continue
        if action := volume.missing_action(ownership_of(new)):
            raise denial(
                caller.rights.name,
                action,
                f"volume {name}, which service {service.spec.name} mounts: new tasks could not "
                "start",
            )


def _warn_of_no_node(view: View, service: Service, former: Service | None) -> list[str]:
    """Say so if a change leaves a service without nodes; the node or its label may still come."""
    if former is None or has_eligible(service.spec.task, view.nodes):
        return []
    if not has_eligible(former.spec.task, view.nodes):
        return []
    warning = (
        f"service {service.spec.name}: no available node fits its new constraints, platform or "
        "volume plugins, so no task of the new version starts until one does"
    )
    if is_global(service.spec.mode):
        warning += (
            "; it is global, so its tasks stop now where they break the new constraints or "
            f"platform. To undo this, run swarm service rollback {service.spec.name}"
        )
    return [warning]


def _warn_of_kept_volumes(service: Service, former: Service | None) -> list[str]:
    """Name the volumes that do not follow a service into its new collection."""
    ownership = ownership_of(service.spec.task)
    if former is None or ownership_of(former.spec.task).collection == ownership.collection:
        return []
    return [
        f"volume {name} stays in collection {collection}, where only service {service.spec.name} "
        "keeps access to it: move it on its node with swarm volume update --collection "
        f"{ownership.collection} {name}"
        for name, collection in ownership.kept_volumes
    ]
