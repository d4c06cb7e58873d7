"""Finds the bind mounts of a node that get a set. Pure.

The node reports those of its standalone containers. Those of services follow from their present
labels, which a running task does not have.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from gotext import template
from gotext.placeholders import task_fields
from manager.store import View
from proto.objects import BackupSet, Node, Service, Task, ownership_of
from proto.objects.backups import is_bind_name
from proto.states import TaskState
from proto.text import printable
from proto.volumes.bindlabels import DataMount, list_data_mounts, merge_labels, normalize_path
from worker.copying.messages import VolumeFacts

# Source: PATH_MAX of Linux.
_PATH_CHARACTERS_MAX = 4096


def list_service_binds(service: Service) -> list[DataMount]:
    """Return the bind mounts of a service that are not opted out."""
    mounts = service.spec.task.container.mounts
    return list(list_data_mounts(mounts, merge_labels(service.spec))) if mounts else []


def has_included_binds(service: Service) -> bool:
    """Tell whether a label has a bind mount of a service backed up."""
    return any(mount.labels for mount in list_service_binds(service))


def expand_source(source: str, service: Service, task: Task, node: Node) -> str:
    """Return the path that a task has on its node; "" if its template is invalid."""
    described = node.description
    fields = task_fields(service.spec, task, described.hostname, described.platform)
    try:
        budget = template.Budget(template.SERVICE_STEPS_MAX)
        return normalize_path(template.expand(source, fields, budget))
    except template.TemplateError:
        return ""  # The node rejects such a task, and says why.


def _list_paths(view: View, service: Service, source: str, node: Node) -> set[str]:
    """Return where a service has its data on a node; a stopped one keeps the sets that it has."""
    ran = [task for task in view.tasks.find("service_id", service.id) if task.status.running_at]
    tasks = [task for task in ran if task.desired_state <= TaskState.RUNNING] or ran
    if not tasks:
        rows = view.table(BackupSet).find("volume", (node.id, source))
        return {row.name for row in rows if row.is_present}
    return {expand_source(source, service, t, node) for t in tasks if t.node_id == node.id} - {""}


def _describe_service_binds(view: View, node: Node) -> Iterator[VolumeFacts]:
    for service in sorted(filter(has_included_binds, view.services), key=lambda s: s.spec.name):
        for mount in (mount for mount in list_service_binds(service) if mount.labels):
            for path in sorted(_list_paths(view, service, mount.source, node)):
                yield VolumeFacts(
                    name=path,
                    created_at=0.0,
                    collection=ownership_of(service.spec.task).collection,
                    labels=mount.labels,
                )


def collect_binds(
    view: View, node: Node, reported: Iterable[VolumeFacts]
) -> dict[str, VolumeFacts]:
    """Return a node's bind mounts by path. Of several users, the first with labels decides."""
    found: dict[str, VolumeFacts] = {}
    valid = (facts for facts in reported if _is_valid(facts.name))
    for facts in (*_describe_service_binds(view, node), *valid):
        known = found.get(facts.name, replace(facts, containers=()))
        chosen = facts if facts.labels and not known.labels else known
        found[facts.name] = replace(chosen, containers=(*known.containers, *facts.containers))
    return found


def _is_valid(path: str) -> bool:
    is_plain = path == printable(path, _PATH_CHARACTERS_MAX)
    return is_bind_name(path) and is_plain and path == normalize_path(path)
