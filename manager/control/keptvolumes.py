"""Keeps users' services on a manager with their local volumes when the first worker joins. Pure.

The manager's row lists those volumes, and a template that mounts one may use the node. The list is
written once and then only shrinks, and no other service may begin to mount a volume in it. So the
manager gets no user's service that it did not have.
"""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.actions import SCHEDULE
from manager.access.caller import rights_in
from manager.access.rights import denial
from manager.store import View
from manager.store.interruptions.lifecycle import is_awaited
from manager.store.replicated import list_local_names
from manager.store.volumes import rows
from manager.store.volumes.slots import read_bound
from proto.monitoring.checks import Check, some_of
from proto.objects import Node, Service, ServiceSpec, TaskSpec, VolumeOperation, ownership_of
from proto.objects.replication import RUNNING
from proto.states import TaskState
from scheduler.filters import is_only_kept, may_use_node


def list_kept_volumes(view: View, node: Node) -> tuple[tuple[str, str], ...]:
    """Return `Node.kept_volumes` for a manager that is closed to users now, or was earlier."""
    if not node.is_open and _is_being_left(view, node):
        return node.kept_volumes
    found = {
        (ownership.collection, source)
        for service in view.services
        if (ownership := service.spec.task.ownership) and ownership.has_default_nodes
        for source in _list_sources_on(view, service, node)
    }
    return tuple(sorted(found if node.is_open else found.intersection(node.kept_volumes)))


def _is_being_left(view: View, node: Node) -> bool:
    """Tell whether volumes move off a node, to which they return if their tasks do not start."""
    return any(
        operation.state == RUNNING or is_awaited(operation.interruption, operation.state)
        for operation in view.table(VolumeOperation)
        if node.id in {operation.source, operation.destination}
    )


def _list_sources_on(view: View, service: Service, node: Node) -> set[str]:
    """Return a service's volumes on a node, with those that a rollback needs or a task creates."""
    specs = filter(None, (service.spec, service.previous_spec))
    sources = {source for spec in specs for source in list_local_names(view, spec.task)}
    if not sources:
        return sources
    bound = (entry for entries in read_bound(view, service).values() for entry in entries)
    found = {entry.source for entry in bound if entry.volume.node_id == node.id}
    for task in view.tasks.find("service_id", service.id):
        is_starting = task.desired_state <= TaskState.RUNNING and not task.status.running_at
        if is_starting and task.node_id == node.id and (spec := rows.find_spec(view, task)):
            found |= list_local_names(view, spec.task)
    return found & sources


def check_kept_mounts(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Deny a spec that would get onto a manager by a kept volume, or be parted from its data there.

    Raises:
        DeniedError: the message says how to move the volume.
    """
    service = next(view.services.find("name", former.name), None) if former else None
    for node in (node for node in view.nodes if node.kept_volumes):
        own = set() if service is None else _list_sources_on(view, service, node)
        mounted = list_local_names(view, spec.task)
        was_kept = former is not None and is_only_kept(former.task, node)
        if is_only_kept(spec.task, node):
            names = set() if was_kept else set(_list_kept_mounts(spec.task, node)) - own
        else:
            names = own & mounted if was_kept and not may_use_node(spec.task, node) else set()
        if names:
            raise denial(
                rights_in(view).name,
                SCHEDULE,
                f"the manager with volume {min(names)}, which service {spec.name} mounts: since "
                "the first worker joined, only the services that were there may stay. First run "
                f"swarm volume migrate {min(names)} WORKER",
            )


def _list_kept_mounts(task: TaskSpec, node: Node) -> list[str]:
    collection = ownership_of(task).collection
    sources = (mount.source for mount in task.container.mounts if mount.type == "volume")
    return sorted(source for source in sources if (collection, source) in node.kept_volumes)


def check_kept_services(view: View) -> Iterator[Check]:
    """Name the users' services that are on a manager only because their data is."""
    for node in sorted((n for n in view.nodes if n.kept_volumes), key=lambda node: node.name):
        names = sorted(
            service.spec.name
            for service in view.services
            if is_only_kept(service.spec.task, node) and _list_sources_on(view, service, node)
        )
        if names:
            yield Check(
                "security",
                "advice",
                f"These users' services stay on the manager with their volumes: {some_of(names)}.",
                "Managers hold the cluster's keys. Move each service with swarm volume migrate "
                "VOLUME WORKER, or allow this with swarm access update --schedule-on-managers.",
                (node.name,),
            )
