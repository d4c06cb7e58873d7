"""Chooses the service in whose image a restore or check command runs. Pure.

Drills and restores share this, so that a drill predicts the restore.
"""

from __future__ import annotations

from typing import NamedTuple

from manager.backups.sets import list_services
from manager.backups.users import find_mount_paths
from manager.control.specs.placeholders import expand_placeholders
from manager.store import View
from manager.store.interruptions.successors import list_templates
from manager.store.volumes.rows import is_template
from proto.access.collections import is_within
from proto.ids import TaskID
from proto.objects import (
    BackupSet,
    Mount,
    Node,
    Service,
    TaskSpec,
    is_global,
    is_job,
    ownership_of,
)
from proto.services.choices import BACKUP_CHECK_LABEL
from proto.states import TaskState
from proto.volumes.backuplabels import read_commands


class Runner(NamedTuple):
    """A service with the template that serves; a command is "" if the volume has none."""

    service: Service
    task: TaskSpec
    slot: int
    check: str = ""
    restore: str = ""


def _list_runners(view: View, row: BackupSet) -> list[Runner]:
    # A service that waits for this restore has never used the volume.
    ids = {service.id for service in list_services(view, row)} | find_mount_paths(view, row).keys()
    runners = []
    for service in filter(None, map(view.services.get, ids)):
        slots = (user.slot for user in row.users if user.service_id == service.id)
        slot = min(slots, default=0 if is_global(service.spec.mode) else 1)
        runners.append(Runner(service, list_templates(view, service)[0], slot))
    return runners


def find_runner(view: View, row: BackupSet) -> Runner | None:
    """Return a service of the volume's collection; one that writes to it and keeps running wins."""
    found = []
    for runner in _list_runners(view, row):
        service, mounts = runner.service, list_mounts(row, runner)
        if not mounts or not is_within(ownership_of(runner.task).collection, row.collection):
            continue
        # The volume itself lacks the label if an older node has started its task.
        declared = max(mount.volume_labels.get(BACKUP_CHECK_LABEL, "") for mount in mounts)
        check = row.labels.get(BACKUP_CHECK_LABEL, declared).strip()
        is_reader = not any(mount.may_keep_writes for mount in mounts)
        is_brief = service.is_one_off or is_job(service.spec.mode)
        rank = (is_reader, is_brief, not declared, service.spec.name)
        restore = _choose_restore_command(view, row, service, mounts)
        found.append((rank, runner._replace(check=check, restore=restore)))
    return min(found, key=lambda pair: pair[0])[1] if found else None


def _choose_restore_command(
    view: View, row: BackupSet, service: Service, mounts: list[Mount]
) -> str:
    """A service's labels reach the volume when a task starts, which may need this very restore."""
    is_labelled = not row.is_awaited and any(
        task.node_id == row.node_id and task.status.state is task.desired_state is TaskState.RUNNING
        for task in view.tasks.find("service_id", service.id)
    )
    declared = max(read_commands(mount.volume_labels).restore for mount in mounts)
    return (row.restore_command or declared) if is_labelled else (declared or row.restore_command)


def find_replay_path(row: BackupSet, runner: Runner | None) -> str:
    """Return where a service writes to the volume; "" if it cannot replay a dump of it."""
    mounts = list_mounts(row, runner) if runner and (runner.restore or row.restore_command) else []
    return next((mount.target for mount in mounts if mount.may_keep_writes), "")


def list_mounts(row: BackupSet, runner: Runner) -> list[Mount]:
    """Return a service's mounts of the volume of a set."""
    paths = {user.target for user in row.users if user.service_id == runner.service.id}
    return [
        mount
        for mount in runner.task.container.mounts
        if mount.type == "volume"
        and (mount.source == row.name or (is_template(mount.source) and mount.target in paths))
    ]


def list_subpaths(view: View, row: BackupSet) -> dict[str, str]:
    """Return the directories that services need in a new volume, each with its service's user."""
    runners = filter(None, (*_list_runners(view, row), find_runner(view, row)))
    return {
        mount.volume_subpath: runner.task.container.user
        for runner in runners
        for mount in list_mounts(row, runner)
        if mount.volume_subpath
    }


def expand_templates(runner: Runner, node: Node, task_id: TaskID) -> TaskSpec:
    """Return the template with the name and slot of its service, which a helper does not have."""
    return expand_placeholders(runner.service, runner.task, runner.slot, node, task_id)
