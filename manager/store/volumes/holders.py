"""Finds the stopping tasks of removed services that still have a volume or a bind mount. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import is_up
from proto.access.collections import is_within_any
from proto.databases.detection import has_single_writer
from proto.objects import RetiringService, Service, ServiceSpec, Task, ownership_of
from proto.states import TaskState


def list_removed_holders(view: View, service: Service) -> Iterator[str]:
    """Yield the IDs of the removed services for whose tasks a service has to wait."""
    own = ownership_of(service.spec.task)
    for version_id, sources in _list_removed_versions(view, service).items():
        version = view.spec_versions.get(version_id)
        assert version is not None
        collection = ownership_of(version.spec.task).collection
        if collection != own.collection and not is_within_any(collection, own.volumes):
            continue
        started = [
            task.created_at
            for task in view.tasks.find("spec_version", version.id)
            if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
            if _may_meet(view, service, task)
        ]
        if started and not sources <= _list_shared(view, service, min(started)):
            yield version.service_id
    yield from _list_bind_holders(view, service)


def _may_meet(view: View, service: Service, old: Task) -> bool:
    """A silent node that has prepared the successor would get its start together with the stop."""
    return is_up(view, old.node_id) or any(
        task.node_id == old.node_id and task.desired_state is TaskState.READY
        for task in view.tasks.find("service_id", service.id)
    )


def _list_written_paths(spec: ServiceSpec) -> set[str]:
    return {m.source for m in spec.task.container.mounts if m.type == "bind" and m.keeps_writes}


def _list_bind_holders(view: View, service: Service) -> Iterator[str]:
    """Yield the retiring services that write to its bind mounts; their rows outlast their tasks."""
    paths = _list_written_paths(service.spec)
    for row in view.table(RetiringService) if paths else ():
        sources = paths & _list_written_paths(row.spec)
        started = [
            task.created_at
            for task in (view.tasks.find("service_id", row.id) if sources else ())
            if task.status.state is TaskState.RUNNING and _may_meet(view, service, task)
        ]
        if started and not sources <= _list_shared(view, service, min(started)):
            yield row.id


def _list_removed_versions(view: View, service: Service) -> dict[str, set[str]]:
    """Return the spec versions of removed services, with the sources that mean their volumes."""
    found: dict[str, set[str]] = {}
    for source in {mount.source for mount in service.spec.task.container.mounts}:
        versions = list(view.spec_versions.find("volume", source))
        # The other may have named the volume by a template, or this one does.
        for row in rows.list_named(view, rows.expand_for_slot(source, service.spec, service.id, 1)):
            for binding in row.bindings:
                if binding.slots and (binding.template or row.name) != source:
                    versions += view.spec_versions.find("service_id", binding.service_id)
        for version in versions:
            if version.service_id not in view.services:
                found.setdefault(version.id, set()).add(source)
    return found


def _list_shared(view: View, service: Service, since: float) -> set[str]:
    """Return the volumes on which a service has run beside a task from that time.

    It need not wait for that task: a worker that takes minutes to stop would keep its site down.
    """
    specs = {
        task.spec_version: rows.find_spec(view, task)
        for task in view.tasks.find("service_id", service.id)
        if task.status.running_at
        and (task.status.state is TaskState.RUNNING or task.status.timestamp > since)
    }
    containers = (spec.task.container for spec in specs.values() if spec)
    return {m.source for c in containers for m in c.mounts if not has_single_writer(c, m)}
