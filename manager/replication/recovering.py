"""Ends the wait for a volume that is gone, as `swarm volume recover` asks. Pure.

Each function raises a `SwarmError` that says why it refuses. None deletes data.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from manager.access.rights import Rights
from manager.control.services import replicated_volumes
from manager.replication import operations, requests
from manager.replication.groups import name_node
from manager.replication.observations import Observations
from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.volumes import missing, rows
from manager.store.volumes.bindings import record_content
from manager.store.volumes.locations import move_homes
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.slots import list_bound_users
from proto.errors import ConflictError, InvalidError, NotFoundError, PreconditionError
from proto.objects import BackupSet, LocalVolume, Node, Ownership, ReplicatedVolume
from proto.text import quoted
from proto.volumes.replication.reports import DATA_LOST
from proto.volumes.replication.snapshots import format_stamp


class Renaming(NamedTuple):
    """A volume that its node has to rename first."""

    volume: LocalVolume
    name: str


def find_missing(view: View, rights: Rights, name: str, node: str) -> LocalVolume:
    """Return the local volume that a request means; `node` is a name or an ID."""

    def is_meant(row: LocalVolume) -> bool:
        is_there = node in {"", row.node_id, name_node(view, row.node_id)}
        return is_there and rights.knows("volume", row.collection)

    found = list(filter(is_meant, missing.list_recoverable(view, name)))
    if len(found) > 1:
        raise InvalidError(
            f"several volumes named {name} are missing: choose with --node, as swarm service ps "
            "--no-trunc shows"
        )
    if found:
        _refuse_restore(view, found[0])
        return found[0]
    for row in filter(is_meant, rows.list_named(view, name)):
        if row.node_id in view.nodes and not is_up(view, row.node_id):
            raise PreconditionError(
                f"volume {name} is on a node that is down: if that is gone for good, first remove "
                "it with swarm node rm"
            )
    raise NotFoundError("volume", name, f"no volume named {quoted(name)} is missing")


def _refuse_restore(view: View, row: LocalVolume | ReplicatedVolume) -> None:
    for found in view.table(BackupSet).find("is_awaited", True):
        if (found.name, found.collection) == (row.name, row.collection):
            raise ConflictError(
                f"volume {row.name} awaits its restore: wait, or run swarm volume restore --cancel "
                f"{row.name}"
            )


def plan_fresh_start(view: View, rights: Rights, row: LocalVolume, now: float) -> list[Renaming]:
    """Return the older volumes that a task would get instead of an empty one, with other names."""
    rights.require("volume.remove", row.collection, f"volume {row.name}")
    copies = () if row.node_id in view.nodes else missing.list_copies(view, row)
    return [
        _plan_renaming(view, copy, f"{row.name}-older-{format_stamp(now)}")
        for copy in copies
        if copy.name == row.name and is_up(view, copy.node_id)
    ]


def _plan_renaming(view: View, volume: LocalVolume, name: str) -> Renaming:
    node = view.nodes.get(volume.node_id)
    assert node is not None
    return Renaming(volume, name)


def plan_copy(view: View, rights: Rights, row: LocalVolume, node: Node) -> list[Renaming]:
    """Check that a node has a volume that can stand in for one, and give that its name."""
    rights.require("volume.restore", row.collection, f"volume {row.name}")
    requests.require_destination(view, rights, node)
    for copy in missing.list_copies(view, row):
        if copy.node_id == node.id:
            return [] if copy.name == row.name else [_plan_renaming(view, copy, row.name)]
    raise NotFoundError("volume", row.name, f"node {node.name} has no copy of volume {row.name}")


def take_copy(tx: Transaction, row_id: str, node: Node) -> None:
    """Give the slots of a volume that is gone the one of its name on a node."""
    row = tx.table(LocalVolume).get(row_id)
    if row is None or not missing.is_gone(tx, row):
        return  # It was renamed in its own place, or is back.
    copy = rows.get_volume(tx, node.id, row.name)
    if copy not in missing.list_copies(tx, row):
        raise ConflictError(f"node {node.name} has not reported volume {row.name}: try again")
    tx.allow_parts()
    users = list(list_bound_users(tx, row.node_id, row.name))
    record_content(tx, copy, copy.volume_created_at, "taken for a volume that was missing")
    move_homes(tx, row.name, users, row.node_id, node.id)
    if copy.volume_created_at == row.volume_created_at:
        move_backup_set(tx, row.name, row.volume_created_at, row.node_id, node.id)


def restart_replicated(tx: Transaction, rights: Rights, name: str, seen: Observations) -> None:
    """Replace a volume whose owner's copy is gone by an empty one; other copies go to the trash."""
    row = requests.require_volume(tx, rights, name, "volume.remove")
    _refuse_restore(tx, row)
    report = seen.find_owner_report(row)
    is_emptied = report is not None and report.error == DATA_LOST
    if not row.owner or (row.owner in tx.nodes and not is_emptied):
        raise PreconditionError(
            f"volume {name} is not missing: if its owner is gone for good, first remove that with "
            "swarm node rm"
        )
    if row.operation_id:
        raise ConflictError(f"volume {name} is busy: see swarm volume inspect {name}")
    operations.mark_removed(tx, replace(row, is_trashed=True))
    ownership = replace(row.ownership or Ownership(), collection=row.collection)
    replicated_volumes.create_volume(tx, name, row.settings, labels=row.labels, ownership=ownership)
