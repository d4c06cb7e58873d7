"""Finds the volumes that have moved since a restored state was backed up. Pure.

Invariant: no new task starts on a volume that only that state knows of, since its node would create
an empty one.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.backup_sets import move_backup_set
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from manager.store.volumes.locations import move_homes
from manager.store.volumes.slots import list_bound_users
from proto.ids import NodeID
from proto.objects import LocalVolume, VolumeContent

_MOVABLE = frozenset({VolumeContent.DATA, VolumeContent.EMPTY})


def mark_unconfirmed(tx: Transaction, row_id: str) -> None:
    """Let the slots of a restored row wait for its node's report."""
    row = tx.table(LocalVolume).get(row_id)
    if row is None or row.target or row.content not in _MOVABLE:
        return
    if any(any(binding.slots) for binding in row.bindings):
        tx.update(replace(row, is_unconfirmed=True))


def follow_moves(tx: Transaction, name: str, leaving: NodeID | None = None) -> None:
    """Give the slots and backups of each such volume that is gone to the node that has it now."""
    named = rows.list_named(tx, name)
    for old in (row for row in named if _is_gone(tx, row, leaving)):
        found = [
            row.node_id
            for row in named
            if (row.volume_created_at, row.collection) == (old.volume_created_at, old.collection)
            if row.node_id in tx.nodes and row.content in _MOVABLE
            if not row.bindings and not row.origin
        ]
        if len(found) == 1:
            tx.allow_parts()
            move_homes(tx, name, list(list_bound_users(tx, old.node_id, name)), old.node_id, *found)
            move_backup_set(tx, name, old.volume_created_at, old.node_id, *found)
            tx.delete(LocalVolume, old.id)


def forget_converted(tx: Transaction, name: str, created_at: float, owner: NodeID) -> bool:
    """Forget a name's only bound volume if it is gone and has the identity of an owner's copy."""
    bound = [row for row in rows.list_named(tx, name) if any(b.slots for b in row.bindings)]
    if len(bound) != 1 or not _is_gone(tx, bound[0]) or bound[0].volume_created_at != created_at:
        return False
    move_backup_set(tx, name, created_at, bound[0].node_id, owner)
    tx.delete(LocalVolume, bound[0].id)
    return True


def _is_gone(tx: Transaction, row: LocalVolume, leaving: NodeID | None = None) -> bool:
    is_missing = row.content is VolumeContent.MISSING or row.node_id not in tx.nodes
    return row.is_unconfirmed and (is_missing or row.node_id == leaving)
