"""Finds the stopping tasks of removed services that still have a volume. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store.replicated import is_up, list_kept_names
from manager.store.tables import View
from manager.store.volumes import rows
from proto.collections import is_within_any
from proto.objects import Service, ServiceSpecVersion, ownership_of
from proto.states import TaskState


def is_held_by_removed(view: View, service: Service) -> bool:
    """Tell whether a removed service's task may still write to a volume of this one."""
    own = ownership_of(service.spec.task)
    for version in _list_removed_versions(view, service):
        collection = ownership_of(version.spec.task).collection
        if collection == own.collection or is_within_any(collection, own.volumes):
            for task in view.tasks.find("spec_version", version.id):
                is_alive = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
                if is_alive and is_up(view, task.node_id):
                    return True
    return False


def _list_removed_versions(view: View, service: Service) -> Iterator[ServiceSpecVersion]:
    for mount in service.spec.task.container.mounts:
        for version in view.spec_versions.find("volume", mount.source):
            if version.service_id not in view.services:
                yield version
    # The other may have named the volume by a template, or this one does.
    for source in list_kept_names(service.spec.task):
        for row in rows.list_named(view, rows.expand_for_slot(source, service.spec, service.id, 1)):
            for binding in row.bindings:
                if binding.slots and binding.service_id not in view.services:
                    yield from view.spec_versions.find("service_id", binding.service_id)
