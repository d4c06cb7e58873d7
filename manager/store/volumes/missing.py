"""Decides whether the tasks of a volume that is gone wait for it, and says what has its data. Pure.

They wait if it may have held data or has a copy, and nobody has asked for a fresh start.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from manager.store.volumes.candidates import list_unfinished_copies
from manager.store.volumes.remedies import Remedy, find_backup, join_remedies, suggest_backup
from manager.store.volumes.replicated.rows import find_volume, list_users
from manager.store.volumes.trash import is_trashed, list_trashed
from proto.ids import NodeID
from proto.objects import (
    BackupEntry,
    LocalVolume,
    RemovalReason,
    VolumeContent,
)

MOVED = "-moved-"
"""What follows a volume's name in that of the copy which a migration keeps."""


def is_bound(row: LocalVolume) -> bool:
    """Tell whether a volume has a name, and is that of a replica or a job, also a removed one."""
    return not row.target and any(any(binding.slots) for binding in row.bindings)


def is_gone(view: View, row: LocalVolume) -> bool:
    """Tell whether a bound volume has vanished, was removed, or has gone with its node."""
    is_absent = row.content is VolumeContent.MISSING or row.node_id not in view.nodes
    return is_absent and _has_existed(view, row)


def _has_existed(view: View, row: LocalVolume) -> bool:
    """A node may be lost before its first report of a volume."""
    is_denied = row.node_id in view.nodes and row.content is VolumeContent.MISSING
    was_used = not is_denied and any(b.has_run and b.slots for b in row.bindings)
    is_known = bool(row.volume_created_at) or was_used
    return is_bound(row) and is_known and not find_volume(view, row.name)


def is_given_up(view: View, row: LocalVolume) -> bool:
    """Tell whether a user has asked for a fresh start, or has removed the services too."""
    if row.removal is None or row.content is not VolumeContent.MISSING:
        return False
    has_service = any(binding.service_id in view.services for binding in row.bindings)
    return row.removal is RemovalReason.NAME or not has_service


def is_awaited(view: View, row: LocalVolume) -> bool:
    """Tell whether no task may start without a volume that is gone."""
    return is_gone(view, row) and will_be_awaited(view, row)


def will_be_awaited(view: View, row: LocalVolume) -> bool:
    """Tell whether that holds as soon as a volume is gone."""
    if not _has_existed(view, row) or is_given_up(view, row):
        return False
    return row.is_awaited or _may_have_data(row) or has_copy(view, row)


def _may_have_data(row: LocalVolume) -> bool:
    is_unseen = row.content is VolumeContent.UNKNOWN or not row.volume_created_at
    return is_unseen or row.content is VolumeContent.DATA


def has_copy(view: View, row: LocalVolume) -> bool:
    """Tell whether the trash, a backup or another volume has data of a volume."""
    return is_trashed(view, row) or bool(_find_own_backup(view, row) or list_copies(view, row))


def is_needed(view: View, row: LocalVolume) -> bool:
    """Tell whether the row of a volume that is gone has to stay for a service that may come."""
    return is_awaited(view, row) and (has_copy(view, row) or bool(list_users(view, row.name)))


def list_copies(view: View, row: LocalVolume) -> list[LocalVolume]:
    """Return each node's volume without a service that could stand in for one, the newest first."""
    twins = view.table(LocalVolume).find("identity", row.volume_created_at)
    moved = [other for other in twins if other.name.startswith(row.name + MOVED)]
    unfinished = list_unfinished_copies(view, row.name)
    named = [other for other in rows.list_named(view, row.name) if other.id != row.id]
    taken = {other.node_id for other in named if other.content is not VolumeContent.MISSING}
    free = sorted((other for other in moved if other.node_id not in taken), key=lambda r: r.name)
    found = {
        other.node_id: other
        for other in (*free, *named)
        if other.content is VolumeContent.DATA and other.collection == row.collection
        if other.node_id in view.nodes and other.node_id not in unfinished
        if not any(binding.slots for binding in other.bindings)
    }
    return sorted(found.values(), key=lambda other: (-other.used_at, other.id))


def _find_own_backup(view: View, row: LocalVolume) -> BackupEntry | None:
    entry = find_backup(view, row.node_id, row)
    is_blank = entry is not None and row.content is VolumeContent.EMPTY and not entry.size_bytes
    return None if is_blank else entry


def list_remedies(
    view: View, row: LocalVolume, name_node: Callable[[NodeID], str]
) -> Iterator[Remedy]:
    """Yield the ways to bring the data of a volume back, the newest data first."""
    for found in list_trashed(view, row.name):
        if (found.node_id, found.volume_created_at) == (row.node_id, row.volume_created_at):
            command = f"swarm volume trash restore {found.entry_id}"
            yield Remedy("the trash", command, "restore-trash", found.entry_id)
            break
    if (entry := _find_own_backup(view, row)) is not None:
        yield suggest_backup(row.name, entry)
    for other in list_copies(view, row):
        node = name_node(other.node_id)
        used = f", last used {rfc3339(int(other.used_at))}," if other.used_at else ""
        command = f"swarm volume recover --from {node} {_name_volume(view, row, name_node)}"
        yield Remedy(f"volume {other.name} on {node}{used}", command, "use-copy", other.node_id)


def _name_volume(view: View, row: LocalVolume, name_node: Callable[[NodeID], str]) -> str:
    """Return the arguments of `swarm volume recover` that mean a row."""
    is_alone = all(other.id == row.id for other in list_recoverable(view, row.name))
    return row.name if is_alone else f"--node {name_node(row.node_id)} {row.name}"


def format_fresh_start(view: View, row: LocalVolume, name_node: Callable[[NodeID], str]) -> str:
    """Return the command that gives a volume up."""
    return f"swarm volume recover --empty {_name_volume(view, row, name_node)}"


def list_recoverable(view: View, name: str) -> list[LocalVolume]:
    """Return the volumes with a name that are gone, and that nobody has given up."""
    named = rows.list_named(view, name)
    return [row for row in named if is_gone(view, row) and not is_given_up(view, row)]


def describe_absence(view: View, row: LocalVolume, name_node: Callable[[NodeID], str]) -> str:
    """Say where a volume was, and name the commands that end the wait for it."""
    if row.node_id not in view.nodes:
        what = "was on a node that has been removed"
    elif row.is_unconfirmed:
        what = f"has left node {name_node(row.node_id)} since the cluster's backup"
    else:
        verb = "is missing on" if row.removal is None else "was pruned from"
        what = f"{verb} node {name_node(row.node_id)}"
    remedies = list(list_remedies(view, row, name_node))
    fresh_start = format_fresh_start(view, row, name_node)
    hint = "; if it was converted, see swarm volume adopt" * row.is_unconfirmed
    return f"{what}: {join_remedies(remedies, fresh_start)}{hint}"


def list_unmarked(view: View) -> list[str]:
    """Return the IDs of the rows that are awaited, and do not say so yet."""
    table = view.table(LocalVolume)
    removed = (key for key in table.keys("node_id") if key not in view.nodes)
    found = (
        *table.find("is_missing", True),
        *(r for k in removed for r in table.find("node_id", k)),
    )
    return sorted({row.id for row in found if not row.is_awaited and is_awaited(view, row)})


def mark_awaited(tx: Transaction, row_id: str) -> None:
    """Store that a volume is awaited, so that its tasks go on waiting if its copies expire."""
    if (row := tx.table(LocalVolume).get(row_id)) is not None and is_awaited(tx, row):
        tx.update(replace(row, is_awaited=True))


def give_up(tx: Transaction, row: LocalVolume) -> None:
    """Let the tasks of a volume that is gone start empty, as if a user had removed it."""
    if is_gone(tx, row):
        row = replace(row, content=VolumeContent.MISSING, removal=RemovalReason.NAME)
        tx.update(replace(row, is_awaited=False, is_unconfirmed=False, vanished_at=0.0))
