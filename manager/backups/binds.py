"""Finds the bind mounts of a node that get a set, and the services that need them back. Pure.

The node reports those of its standalone containers. Those of services follow from their present
labels, which a running task does not have.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from msgspec.structs import replace

from gotext import template
from gotext.placeholders import task_fields
from manager.store import View
from manager.store.volumes.paths import is_pinned_to
from proto.ids import ServiceID
from proto.objects import BackupSet, Node, Service, Task, TaskSpec, VolumeUser, ownership_of
from proto.objects.backups import is_bind_name
from proto.services.choices import BACKUP_EXCLUDE_LABEL, BACKUP_INCLUDE_LABEL
from proto.states import TaskState
from proto.text import printable
from proto.volumes.backuplabels import ENABLED
from proto.volumes.bindlabels import (
    DataMount,
    list_data_mounts,
    merge_labels,
    normalize_path,
    overlaps,
)
from proto.volumes.hostpaths import HOME_LABEL, list_paths, list_tied_paths, unpin
from worker.copying.messages import VolumeFacts

# Source: PATH_MAX of Linux.
_PATH_CHARACTERS_MAX = 4096
_UNTIED = (
    "it is a network file system, a device or Swarm's own directory (label the service "
    f"{BACKUP_INCLUDE_LABEL}=PATH, or {BACKUP_EXCLUDE_LABEL})"
)


def list_service_binds(service: Service) -> list[DataMount]:
    """Return the bind mounts of a service that are not opted out."""
    spec, mounts = service.spec, service.spec.task.container.mounts
    if not any(mount.type == "bind" for mount in mounts):
        return []
    tied = set(map(normalize_path, list_tied_paths(spec)))
    return list(list_data_mounts(mounts, merge_labels(spec), tied))


def has_included_binds(service: Service) -> bool:
    """Tell whether a bind mount of a service is backed up."""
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
    ran = [task for task in ran if task.node_id in view.nodes]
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
    view: View, node: Node, reported: Iterable[VolumeFacts], untied: Container[str] = ()
) -> dict[str, VolumeFacts]:
    """Return a node's bind mounts by path. Of several users, the first with labels decides.

    The paths in `untied` have no data of the node, and are backed up only on request.
    """
    found: dict[str, VolumeFacts] = {}
    valid = (facts for facts in reported if _is_valid(facts.name))
    for facts in (*_describe_service_binds(view, node), *valid):
        known = found.get(facts.name, replace(facts, containers=()))
        chosen = max(known, facts, key=lambda f: (ENABLED.label in f.labels, bool(f.labels)))
        found[facts.name] = replace(chosen, containers=(*known.containers, *facts.containers))
    for path, facts in found.items():
        if path in untied and facts.labels and ENABLED.label not in facts.labels:
            found[path] = replace(facts, obstacle=_UNTIED)
    return found


def find_users(state: View, row: BackupSet) -> tuple[VolumeUser, ...]:
    """Return the services that had a path, or a part of it, on its node, also only to read it."""
    node, users = state.nodes.get(row.node_id), set[tuple[ServiceID, str]]()
    for service in state.services:
        mounts = [mount for mount in service.spec.task.container.mounts if mount.type == "bind"]
        placed = [t for t in state.tasks.find("service_id", service.id) if mounts and t.node_id]
        own = [task for task in placed if task.node_id == row.node_id]
        # A monitor that mounts / needs none of the data below it.
        wide = set(map(normalize_path, list_paths(service.spec, only_written=False)))
        for mount in mounts if own or not placed or is_pinned_to(service.spec, row) else ():
            source = normalize_path(mount.source)
            paths = {expand_source(source, service, task, node) for task in own if node is not None}
            if row.name in {source, *paths} or (source in wide and overlaps(source, row.name)):
                users.add((service.id, mount.target))
    return tuple(VolumeUser(service_id, 0, target) for service_id, target in sorted(users))


def may_follow(view: View, service: Service) -> bool:
    """Tell whether a service that is pinned to a lost node gets all its paths back elsewhere."""
    if HOME_LABEL not in service.spec.labels:
        return False
    awaited = {
        row.name
        for row in view.table(BackupSet).find("is_awaited", True)
        if row.is_bind and any(user.service_id == service.id for user in row.users)
    }
    needed = (mount.source for mount in list_service_binds(service) if mount.labels)
    return bool(awaited) and awaited.issuperset(needed)


def find_restore_task(view: View, service: Service) -> TaskSpec:
    """Return the template whose constraints decide where the data of a service is restored."""
    return (unpin(service.spec) if may_follow(view, service) else service.spec).task


def _is_valid(path: str) -> bool:
    is_plain = path == printable(path, _PATH_CHARACTERS_MAX)
    return is_bind_name(path) and is_plain and path == normalize_path(path)
