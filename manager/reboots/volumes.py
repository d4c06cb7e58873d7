"""What a reboot means for the volumes of a node, and for their copies and backups. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.reboots.state import name_node
from manager.replication.describe import describe_operation
from manager.replication.groups import Group, list_groups
from manager.replication.observations import Observations
from manager.replication.promotions import find_copy
from manager.store import View
from manager.store.volumes.replicated.rows import is_up
from proto.objects import (
    BackupJob,
    BackupSet,
    DatabaseUpgrade,
    Node,
    ReplicatedVolume,
    VolumeOperation,
)
from proto.objects.backups import RUNNING as BACKUP_RUNNING
from proto.objects.replication import RUNNING


def list_owned(view: View, node: Node) -> Iterator[Group]:
    """Yield the groups of replicated volumes that a node owns."""
    for group in list_groups(view):
        if any(row.owner == node.id and not row.is_removed for row in group.read_rows(view)):
            yield group


def can_move(view: View, group: Group, node: Node) -> bool:
    """Tell whether another node has copies of a group, and could run its tasks."""
    rows = group.read_rows(view)
    return not group.find_anchor(view) and any(
        all((s := row.find_standby(key)) and s.is_complete and not s.is_lost for row in rows)
        for key in group.list_fitting(view)
        if key != node.id
    )


def list_unmoved(view: View, node: Node) -> Iterator[str]:
    """Yield the volumes that are about to leave a node."""
    for group in list_owned(view, node):
        if can_move(view, group, node):
            yield f"volume {group.read_rows(view)[0].name} is moving"


def find_failed_move(view: View, node: Node, since: float) -> str:
    """Return why a volume has failed to leave a node since a time; "" if none has."""
    for row in view.table(ReplicatedVolume):
        if row.owner == node.id and row.move_error and row.move_failed_at >= since:
            return f"volume {row.name} could not move: {row.move_error}"
    for found in view.table(VolumeOperation):
        error = found.interruption.error if found.interruption else ""
        if error and found.source == node.id and found.created_at >= since:
            return f"volume {found.names[0]} could not move: {error}"
    return ""


def list_operations(view: View, node: Node, now: float) -> Iterator[str]:
    """Yield the moves, migrations, backups, restores and upgrades that involve a node.

    One lasts until its tasks run again, since a volume goes back if they do not.
    """
    held = {row.operation_id for row in view.table(ReplicatedVolume) if node.id in row.members}
    for found in view.table(VolumeOperation):
        is_involved = found.id in held or node.id in {found.source, found.destination}
        if is_involved and describe_operation(view, found, now).state == RUNNING:
            yield f"a {found.kind} of volume {', '.join(found.names)} is under way"
    for job in view.table(BackupJob):
        backups = view.table(BackupSet).get(job.set_id)
        if job.state == BACKUP_RUNNING and node.id in {job.node_id, backups and backups.node_id}:
            yield f"a {job.kind} of {job.title} is under way"
    for upgrade in view.table(DatabaseUpgrade):
        if upgrade.is_open and upgrade.node_id == node.id:
            yield f"an upgrade of the database in volume {upgrade.volume} is under way"


def list_unconfirmed(view: View, node: Node, seen: Observations | None) -> Iterator[str]:
    """Yield the copies of a node's volumes that could not be promoted yet.

    A standby that has rebooted does not know the age of its copy until the owner confirms it.
    """
    for row in view.table(ReplicatedVolume):
        if row.is_removed or node.id not in row.members or not is_up(view, row.owner):
            continue
        for key in (standby.node_id for standby in row.standbys if is_up(view, standby.node_id)):
            copy = None if seen is None else find_copy(row, key, seen)
            if copy is None or not copy.is_age_exact:
                yield f"the copy of volume {row.name} on {name_node(view, key)} is not up to date"
