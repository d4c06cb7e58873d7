"""Reads which volumes the slots of a service are bound to. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.affinity import rank_use
from manager.store.volumes.replicated.rows import find_volume, list_users
from proto.ids import NodeID, TaskID
from proto.objects import LocalVolume, Service, ServiceSpec, Task, VolumeUser, ownership_of
from proto.states import TaskState


class BoundVolume(NamedTuple):
    """The volume that a source means for a slot."""

    slot: int
    source: str
    volume: LocalVolume


def has_run(task: Task) -> bool:
    """Tell whether a task has used its volumes. A short one may never be reported as running."""
    return bool(task.status.running_at) or task.status.state is TaskState.COMPLETE


def list_task_volumes(view: View, spec: ServiceSpec, task: Task) -> Iterator[BoundVolume]:
    """Yield the local volumes that a task mounts on its node."""
    collection = ownership_of(spec.task).collection
    for source in rows.list_sources(view, spec.task):
        if name := rows.expand_for_task(view, source, spec, task):
            volume = rows.get_volume(view, task.node_id, name, collection)
            yield BoundVolume(task.slot, source, volume)


def list_implied(
    view: View, service: Service, *, has_waiting: bool = False, homes: Mapping[int, NodeID] = {}
) -> list[BoundVolume]:
    """Return the bindings that tasks imply for slots without stored ones.

    With `has_waiting`, so does the node that a task waits for. That is only the scheduler's last
    answer, so it counts only if the cluster knows no volume of its names. `homes` has nodes for
    slots about which the tasks say nothing.
    """
    stored = [pair for pair in rows.list_bindings(view, service) if not pair[0].target]
    settled = {s for _, b in stored if b.service_id == service.id and b.has_run for s in b.slots}
    places = {(slot, row.node_id) for row, binding in stored for slot in binding.slots}
    tasks = [task for task in view.tasks.find("service_id", service.id) if task.slot not in settled]
    # A running task decides, and otherwise the one that ran last.
    tasks.sort(key=lambda task: (_is_serving(task), rank_use(task), task.created_at))
    if has_waiting:
        waiting = (t for t in tasks if t.home and not _has_rows(view, service, t.slot))
        homes = {**homes, **{task.slot: task.home for task in waiting}}
    found: list[BoundVolume] = []
    for slot, home in homes.items():
        if slot not in settled and (slot, home) not in places:
            task = Task(id=TaskID(service.id), service_id=service.id, slot=slot, node_id=home)
            for spec in filter(None, (service.previous_spec, service.spec)):
                found += list_task_volumes(view, spec, task)
    for task in filter(has_run, tasks):
        if (own := rows.find_spec(view, task)) is not None:
            found += list_task_volumes(view, own, task)
    return list({(b.slot or b.volume.node_id, b.source): b for b in found}.values())


def _has_rows(view: View, service: Service, slot: int) -> bool:
    sources = rows.list_sources(view, service.spec.task)
    names = (rows.expand_for_slot(source, service.spec, service.id, slot) for source in sources)
    return any(view.table(LocalVolume).count("name", name) for name in names)


def _is_serving(task: Task) -> bool:
    return task.status.state is task.desired_state is TaskState.RUNNING


def read_bound(
    view: View, service: Service, *, has_waiting: bool = False
) -> dict[int, list[BoundVolume]]:
    """Return the volumes of each slot, also of removed slots and mounts, the newest last."""
    stored = (
        BoundVolume(slot, binding.template or row.name, row)
        for row, binding in rows.list_bindings(view, service)
        for slot in (() if row.target else binding.slots)
    )
    found: dict[int, list[BoundVolume]] = {}
    for bound in (*stored, *list_implied(view, service, has_waiting=has_waiting)):
        found.setdefault(bound.slot, []).append(bound)
    return found


def list_bound_nodes(bound: dict[int, list[BoundVolume]]) -> set[NodeID]:
    """Return the nodes in a result of `read_bound`."""
    return {entry.volume.node_id for entries in bound.values() for entry in entries}


def _list_bound_to(view: View, service: Service, name: str) -> list[BoundVolume]:
    if not view.table(LocalVolume).count("service", service.spec.name):
        return [bound for bound in list_implied(view, service) if bound.volume.name == name]
    return [
        BoundVolume(slot, binding.template or name, row)
        for row in rows.list_named(view, name)
        for binding in row.bindings
        for slot in (binding.slots if rows.is_binding_of(service, row, binding) else ())
    ]


def find_bound_nodes(view: View, service: Service, name: str) -> dict[int, NodeID]:
    """Return the node on which each slot of a service has the volume with a name."""
    return {b.slot: b.volume.node_id for b in _list_bound_to(view, service, name) if b.slot}


def list_current_users(
    view: View, node_id: NodeID, name: str, users: Sequence[VolumeUser]
) -> list[VolumeUser]:
    """Leave out removed services, and the slots that went on with a volume of another node.

    A node counts every task in its history as a user.
    """
    services = filter(None, map(view.services.get, {user.service_id for user in users}))
    is_local = find_volume(view, name) is None
    nodes = {
        s.id: find_bound_nodes(view, s, name) if is_local else {} for s in services if not s.run_of
    }
    return [
        user
        for user in users
        if user.service_id in nodes and nodes[user.service_id].get(user.slot, node_id) == node_id
    ]


def list_bound_users(view: View, node_id: NodeID, name: str) -> Iterator[VolumeUser]:
    """Yield the slots that are bound to a volume of a node, also those without a task."""
    known = rows.list_volume_users(view, rows.get_volume(view, node_id, name))
    for service in {service.id: service for service in (*list_users(view, name), *known)}.values():
        for bound in () if service.run_of else _list_bound_to(view, service, name):
            mount = rows.find_mount(view, service.spec.task, bound.source)
            if mount is not None and bound.volume.node_id == node_id:
                yield VolumeUser(service.id, bound.slot, mount.target)
