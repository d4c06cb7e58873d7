"""Keeps users' services on a manager with their local volumes when the first worker joins. Pure.

The manager's row lists those volumes, and a template that mounts one may use the node. The list is
written once and then only shrinks, and no other service may begin to mount a volume in it
(`manager/control/specs/manager_mounts.py`). So the manager gets no user's service that it did not
have.
"""

from __future__ import annotations

from manager.store.interruptions.lifecycle import is_awaited
from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import list_data_names
from manager.store.volumes.slots import read_bound
from proto.objects import Node, Service, VolumeOperation
from proto.objects.replication import RUNNING
from proto.states import TaskState
from proto.volumes.hostpaths import HOME_LABEL
from scheduler import suits


def list_kept_volumes(view: View, node: Node) -> tuple[tuple[str, str], ...]:
    """Return `Node.kept_volumes` for a manager that is closed to users now, or was earlier."""
    if not node.is_open and _is_being_left(view, node):
        return node.kept_volumes
    found = {
        (ownership.collection, source)
        for service in view.services
        if (ownership := service.spec.task.ownership) and ownership.has_default_nodes
        for source in list_sources_on(view, service, node)
    }
    return tuple(sorted(found if node.is_open else found.intersection(node.kept_volumes)))


def _is_being_left(view: View, node: Node) -> bool:
    """Tell whether volumes move off a node, to which they return if their tasks do not start."""
    return any(
        operation.state == RUNNING or is_awaited(operation.interruption, operation.state)
        for operation in view.table(VolumeOperation)
        if node.id in {operation.source, operation.destination}
    )


def list_sources_on(view: View, service: Service, node: Node) -> set[str]:
    """Return a service's volumes on a node, with those that a rollback needs or a task creates."""
    specs = filter(None, (service.spec, service.previous_spec))
    sources = {source for spec in specs for source in list_data_names(view, spec.task)}
    # A project that stays together on the node is listed by its constraint.
    home = {service.spec.labels.get(HOME_LABEL, "")}.intersection(
        service.spec.task.placement.constraints
    )
    home = home if home and suits(service.spec.task, node) else set()
    if not sources:
        return home
    bound = (entry for entries in read_bound(view, service).values() for entry in entries)
    found = {entry.source for entry in bound if entry.volume.node_id == node.id}
    for task in view.tasks.find("service_id", service.id):
        is_starting = task.desired_state <= TaskState.RUNNING and not task.status.running_at
        if is_starting and task.node_id == node.id and (spec := rows.find_spec(view, task)):
            found |= list_data_names(view, spec.task)
    return found & sources | home
