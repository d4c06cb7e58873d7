"""Says what the schedule backs up, and what it does not. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.backups.sets import find_schedule, list_services, read_policy
from manager.store import View
from manager.store.volumes.usage import describe_anonymous_data
from proto.objects import BackupJob, BackupSet, Mount, Node, Service
from proto.objects.backups import CLUSTER_SET_ID
from proto.objects.replication import is_replicated_driver
from proto.states import TaskState
from proto.volumes.backuplabels import ENABLED


def list_included(view: View) -> list[str]:
    """Describe the sets that have a schedule."""
    volumes = [
        f"{row.title} ({read_policy(row).method})"
        for row in view.table(BackupSet)
        if row.id != CLUSTER_SET_ID and find_schedule(view, row) is not None
    ]
    return ["the cluster's state, and the images of its store", *sorted(volumes)]


def list_excluded(view: View) -> list[str]:
    """Describe the data of services that is not backed up."""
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
    return sorted(found.union(describe_anonymous_data(view)))


def _list_applications(view: View) -> Iterator[Service]:
    """Yield the services, without the helpers of restores and drills."""
    return (service for service in view.services if service.id not in view.table(BackupJob))


def _describe_unsupported(mount: Mount) -> str:
    driver = mount.volume_driver
    if mount.type == "bind":
        return f"the bind mount of {mount.source}"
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
    for service in _list_applications(view):
        mounts = service.spec.task.container.mounts
        if any(_is_wanted(mount) for mount in mounts):
            tasks = view.tasks.find("service_id", service.id)
            node_ids = {
                t.node_id
                for t in tasks
                if t.status.state is TaskState.RUNNING and t.desired_state < TaskState.SHUTDOWN
            }
            for node in filter(None, map(view.nodes.get, sorted(node_ids))):
                if (node.id, service.id) not in known:
                    yield service, node


def _is_wanted(mount: Mount) -> bool:
    is_supported = mount.type == "volume" and not _describe_unsupported(mount)
    return is_supported and ENABLED.of(mount.volume_labels) == "true"
