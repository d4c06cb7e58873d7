"""Says what the schedule backs up, and what it does not. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from manager.backups.binds import expand_source, list_service_binds
from manager.backups.sets import find_schedule, list_services, read_policy
from manager.store import View
from manager.store.volumes.usage import describe_anonymous_data
from proto.ids import NodeID
from proto.monitoring.checks import some_of
from proto.objects import BackupJob, BackupSet, Mount, Node, Service, Task, ownership_of
from proto.objects.backups import CLUSTER_SET_ID
from proto.objects.replication import is_replicated_driver
from proto.services.choices import BACKUP_EXCLUDE_LABEL, BACKUP_INCLUDE_LABEL
from proto.states import TaskState
from proto.volumes.backuplabels import ENABLED


class Omitted(NamedTuple):
    """Data that no backup has, with the collection of its owner."""

    text: str
    collection: str
    is_bind: bool


def list_included(view: View) -> list[str]:
    """Describe the sets that have a schedule."""
    volumes = [
        f"{row.title} ({read_policy(row).method})"
        for row in view.table(BackupSet)
        if row.id != CLUSTER_SET_ID and find_schedule(view, row) is not None
    ]
    return ["the cluster's state, and the images of its store", *sorted(volumes)]


def list_excluded(view: View) -> list[str]:
    """Describe the data that is not backed up."""
    found = {
        f"{row.title}: {row.obstacle or f'it has the label {ENABLED.label}=false'}"
        for row in view.table(BackupSet)
        if row.is_present
        and not row.is_awaited
        and list_services(view, row)
        and find_schedule(view, row) is None
    }
    named = {row.name for row in view.table(BackupSet) if row.obstacle}
    for service in _list_applications(view):
        for mount in service.spec.task.container.mounts:
            if mount.source not in named and (what := _describe_unsupported(mount)):
                found.add(f"service {service.spec.name}: {what}")
    found.update(omitted.text for omitted in list_omitted(view))
    labelled = {(r.node_id, r.name) for r in view.table(BackupSet) if ENABLED.label in r.labels}
    return sorted(found.union(describe_anonymous_data(view, labelled)))


def list_omitted(view: View) -> Iterator[Omitted]:
    """Yield the bind mounts and standalone volumes that are neither backed up nor opted out."""
    for service in _list_applications(view):
        collection = ownership_of(service.spec.task).collection
        for mount in (mount for mount in list_service_binds(service) if not mount.labels):
            what = f"service {service.spec.name}: the bind mount of {mount.source}"
            advice = f"{BACKUP_INCLUDE_LABEL}={mount.target}, or {BACKUP_EXCLUDE_LABEL}"
            yield Omitted(f"{what} (label the service {advice})", collection, is_bind=True)
    for row in view.table(BackupSet):
        is_standalone = row.is_bind or (row.containers and not list_services(view, row))
        is_wanted = row.is_present and read_policy(row).is_enabled is not False
        if is_standalone and is_wanted and not row.is_awaited and not find_schedule(view, row):
            yield Omitted(_describe_omitted(row), row.collection, is_bind=row.is_bind)


def list_expected_nodes(view: View) -> set[NodeID]:
    """Return the nodes with sets, apart from sets that only name a standalone container's data."""
    return {
        row.node_id
        for row in view.table(BackupSet)
        if row.is_present and (row.users or not row.containers or find_schedule(view, row))
    }


def _describe_omitted(row: BackupSet) -> str:
    owner = f"container {some_of(row.containers)}: " if row.containers else ""
    if row.obstacle:
        return f"{owner}{row.title}: {row.obstacle}"
    advice = f"label the container {BACKUP_INCLUDE_LABEL}=PATH, or {BACKUP_EXCLUDE_LABEL}"
    return f"{owner}{row.title} ({advice})"


def _list_applications(view: View) -> Iterator[Service]:
    """Yield the services, without runs and the helpers of restores and drills."""
    return (row for row in view.services if not row.run_of and row.id not in view.table(BackupJob))


def _describe_unsupported(mount: Mount) -> str:
    driver = mount.volume_driver
    if mount.type != "volume":
        return ""
    if not mount.source:
        return f"the anonymous volume at {mount.target}"
    if is_replicated_driver(driver.name, driver.options):
        return ""
    if driver.name not in {"", "local"}:
        return f"volume {mount.source}, which belongs to the plugin {driver.name}"
    return f"volume {mount.source}, which has mount options" if driver.options else ""


def find_unlisted(view: View) -> Iterator[tuple[Service, Node]]:
    """Yield the running services whose volumes a node has not reported, as it is old or cut off."""
    known = {(row.node_id, user.service_id) for row in view.table(BackupSet) for user in row.users}
    paths = {(row.node_id, row.name) for row in view.table(BackupSet) if row.is_present}
    for service in _list_applications(view):
        has_volumes = any(map(is_wanted_mount, service.spec.task.container.mounts))
        binds = [mount.source for mount in list_service_binds(service) if mount.labels]
        lacking = {
            node.id: node
            for task, node in (_list_running(view, service) if has_volumes or binds else ())
            if (has_volumes and (node.id, service.id) not in known)
            or any((node.id, expand_source(s, service, task, node)) not in paths for s in binds)
        }
        yield from ((service, lacking[node_id]) for node_id in sorted(lacking))


def _list_running(view: View, service: Service) -> Iterator[tuple[Task, Node]]:
    for task in view.tasks.find("service_id", service.id):
        is_running = (
            task.status.state is TaskState.RUNNING and task.desired_state < TaskState.SHUTDOWN
        )
        if is_running and (node := view.nodes.get(task.node_id)) is not None:
            yield task, node


def describe_unasked(row: BackupSet) -> str:
    """Say how a user agrees to the first backup of a very large path, or leaves it out."""
    return (
        f"to back it up from now on, run swarm volume backup --node {row.node_name} "
        f"{shlex.quote(row.name)}; to leave it out, add its path in the container to the service's "
        f"label {BACKUP_EXCLUDE_LABEL}"
    )


def is_wanted_mount(mount: Mount) -> bool:
    """Tell whether a mount is that of a volume which is to be backed up."""
    is_supported = mount.type == "volume" and not _describe_unsupported(mount)
    return is_supported and not mount.is_unwritten and ENABLED.of(mount.volume_labels) == "true"
