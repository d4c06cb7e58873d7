"""Looks up local volumes, the names that mounts give them, and their services. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from functools import lru_cache
from typing import override

from gotext import template
from gotext.placeholders import task_fields
from manager.store.tables import View
from manager.store.volumes.affinity import is_mount_bound
from manager.store.volumes.replicated.rows import find_mounted
from proto.access.volumeaccess import VolumeAccess
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    LocalVolume,
    Mount,
    Ownership,
    Platform,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    VolumeBinding,
    is_job,
    ownership_of,
    spec_version_id,
)
from proto.parsing.names import is_volume_name
from proto.states import TaskState
from scheduler import volumes_on_nodes


def get_volume(view: View, node_id: NodeID, name: str, collection: str = "/") -> LocalVolume:
    """Return the row of a node's volume, or a new one in `collection` with version 0."""
    key = f"{node_id}/{name}"
    return view.table(LocalVolume).get(key) or LocalVolume(id=key, name=name, collection=collection)


def list_named(view: View, name: str) -> list[LocalVolume]:
    """Return the volumes with a name, sorted by node."""
    return sorted(view.table(LocalVolume).find("name", name), key=lambda row: row.id)


def list_sources(view: View, task: TaskSpec) -> list[str]:
    """Return the names and templates of the local volumes of a task template, sorted."""
    names, mounts = volumes_on_nodes(task), task.container.mounts
    return sorted({m.source for m in mounts if m.source in names and not find_mounted(view, m)})


class _Template:
    """A task template as the key of a cache, by its identity."""

    def __init__(self, task: TaskSpec) -> None:
        self.task = task

    @override
    def __hash__(self) -> int:
        return id(self.task)

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Template) and other.task is self.task


@lru_cache(maxsize=64)
def _index_mounts(key: _Template) -> dict[str, Mount]:
    names = volumes_on_nodes(key.task)
    mounts = (mount for mount in key.task.container.mounts if mount.source in names)
    return {mount.source: mount for mount in sorted(mounts, key=is_mount_bound)}


def find_mount(view: View, task: TaskSpec, source: str) -> Mount | None:
    """Return a template's mount of a local volume, without visiting its other mounts each time."""
    mount = _index_mounts(_Template(task)).get(source)
    return None if mount is None or find_mounted(view, mount) else mount


def find_spec(view: View, task: Task) -> ServiceSpec | None:
    """Return the version of the spec that a task was created from."""
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    return None if row is None else row.spec


def is_template(source: str) -> bool:
    """Tell whether a mount's source is a template."""
    return "{{" in source


def _expand(source: str, spec: ServiceSpec, task: Task, hostname: str, platform: Platform) -> str:
    if is_template(source):
        fields = task_fields(spec, task, hostname, platform)
        try:
            source = template.expand(source, fields, template.Budget(template.SERVICE_STEPS_MAX))
        except template.TemplateError:
            return ""  # The node rejects such a task, and says why.
    return source if is_volume_name(source) else ""


def expand_for_task(view: View, source: str, spec: ServiceSpec, task: Task) -> str:
    """Return the name of the volume that a task has on its node; "" if it is invalid."""
    node = view.nodes.get(task.node_id)
    if node is None:
        return _expand(source, spec, task, task.node_id, Platform())
    return _expand(source, spec, task, node.description.hostname, node.description.platform)


def expand_for_slot(source: str, spec: ServiceSpec, service_id: ServiceID, slot: int) -> str:
    """Return the name of a slot's volume; "" if it depends on the task or the node."""
    if not is_template(source):
        return source
    names = set()
    for text in ("a", "b"):
        task = Task(id=TaskID(text), service_id=service_id, slot=slot, node_id=NodeID(text))
        names.add(_expand(source, spec, task, text, Platform(os=text, architecture=text)))
    return names.pop() if len(names) == 1 else ""


def belongs_to(row: LocalVolume, ownership: Ownership) -> bool:
    """Tell whether a volume is in a service's own collection."""
    return VolumeAccess(row.name, row.collection, reaches_host=False).belongs_to(ownership)


def is_binding_of(service: Service, row: LocalVolume, binding: VolumeBinding) -> bool:
    """Tell whether a binding is a service's own, or that of a removed one which it succeeds."""
    if binding.service_id == service.id:
        return True
    if binding.service_name != service.spec.name or row.target:
        return False
    ownership = ownership_of(service.spec.task)
    is_unknown = not binding.collection and not row.volume_created_at
    return is_unknown or binding.collection == ownership.collection or belongs_to(row, ownership)


def list_bindings(view: View, service: Service) -> Iterator[tuple[LocalVolume, VolumeBinding]]:
    """Yield the bindings of a service, with those of its anonymous volumes."""
    rows = view.table(LocalVolume).find("service", service.spec.name)
    for row in sorted(rows, key=lambda row: (row.used_at, row.id)):
        for binding in row.bindings:
            if is_binding_of(service, row, binding):
                yield row, binding


def list_inherited(view: View, service: Service) -> list[tuple[LocalVolume, VolumeBinding]]:
    """Return the bindings that removed services have left for a new one's mounts, newest last."""
    sources = volumes_on_nodes(service.spec.task)
    return [
        (row, binding)
        for row, binding in list_bindings(view, service)
        if any(binding.slots) and (binding.template or row.name) in sources
        if binding.service_id not in view.services
    ]


def list_templates(view: View, service: Service) -> Iterator[TaskSpec]:
    """Yield a service's template, and the former ones that an unfinished update has not ended."""
    yield service.spec.task
    status, previous = service.update_status, service.previous_spec
    if previous and status and (status.state.is_active or status.state.is_paused):
        yield previous.task
    for version in view.spec_versions.find("service_id", service.id):
        tasks = view.tasks.find("spec_version", version.id)
        if any(task.desired_state <= TaskState.RUNNING for task in tasks):
            yield version.spec.task


def list_active_slots(view: View, row: LocalVolume, binding: VolumeBinding) -> list[int]:
    """Return the slots of a binding, without those that a scale-down has removed."""

    def has_task(index: str, key: Hashable) -> bool:
        return any(t.desired_state is not TaskState.REMOVE for t in view.tasks.find(index, key))

    service = find_user(view, row, binding)
    if service is not None and not is_job(service.spec.mode) and has_task("service_id", service.id):
        return [slot for slot in binding.slots if has_task("slot", (service.id, slot))]
    return sorted(set(binding.slots) - set(binding.idle_slots))


def find_user(view: View, row: LocalVolume, binding: VolumeBinding) -> Service | None:
    """Return the service of a binding, if it exists and still has this volume."""
    for service in view.services.find("name", binding.service_name) if binding.slots else ():
        sources = (row.name, binding.template)
        is_mounted = row.target or any(
            find_mount(view, task, source)
            for task in list_templates(view, service)
            for source in sources
        )
        if is_mounted and is_binding_of(service, row, binding):
            return service
    return None


def list_volume_users(view: View, row: LocalVolume) -> list[Service]:
    """Return the services that have a volume, stopped ones too, sorted by name."""
    users = (find_user(view, row, binding) for binding in row.bindings)
    found = {service.spec.name: service for service in users if service is not None}
    return [found[name] for name in sorted(found)]


def is_superseded(row: LocalVolume) -> bool:
    """Tell whether all services that had a volume went on with another one."""
    return bool(row.bindings) and not any(binding.slots for binding in row.bindings)
