"""Stores what nodes report about their volumes. A report without news writes nothing. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes import missing, rows
from manager.store.volumes.bindings import put_volume
from manager.store.volumes.moves import end_move, take_back
from manager.store.volumes.specs.anonymous_data import adopt_volumes
from manager.store.volumes.trash import is_trashed
from manager.store.volumes.unconfirmed import follow_moves
from proto.ids import NodeID
from proto.objects import (
    BackupSet,
    LocalVolume,
    RemovalReason,
    VolumeBinding,
    VolumeContent,
    ownership_of,
)
from proto.parsing.names import is_volume_name
from proto.text import printable
from proto.volumes.volumereports import RemovalReport, VolumeReport

VOLUMES_MAX = 100_000
"""With so many rows, a cluster adds only the volumes that services mount."""
_TEXT_CHARACTERS_MAX = 1024


def store_report(
    tx: Transaction, node_id: NodeID, report: VolumeReport, asked_at: int, *, is_wanted: bool
) -> None:
    """Update a volume's row; `asked_at` is the store's version before the node was asked."""
    row = rows.get_volume(tx, node_id, report.name)
    is_outdated = row.version > asked_at
    if row.is_unconfirmed:
        row = replace(take_back(tx, row, report), is_unconfirmed=False)
        row, is_outdated = tx.update(row), False
    if node_id not in tx.nodes or not _is_valid(report):
        return
    if not row.version and not is_wanted and len(tx.table(LocalVolume)) >= VOLUMES_MAX:
        return
    if is_outdated and row.origin:
        return  # It may have been restored since.
    if row.content is VolumeContent.MISSING and row.volume_created_at == report.created_at:
        row = replace(row, vanished_at=0.0)
    if row.volume_created_at not in {0.0, report.created_at}:
        # Another volume has the name now, and only the services that are on this node get it.
        kept = tuple(b for b in row.bindings if rows.find_user(tx, row, b))
        row = replace(row, bindings=kept, origin="", used_at=0.0, arrived_at=0.0)
    before, is_behind = row, report.collection in set(row.moved_from) - {row.collection}
    # A report from before a move says nothing about it.
    is_moving = is_behind or (row.moved_from and is_outdated)
    row = replace(
        row,
        volume_created_at=report.created_at,
        collection=row.collection if is_moving else report.collection,
        moved_from=row.moved_from if is_moving else (),
        plugin=printable(report.plugin, _TEXT_CHARACTERS_MAX),
        content=report.content,
        target=printable(report.target, _TEXT_CHARACTERS_MAX),
        removal=None,
        is_awaited=False,
    )
    if report.target:
        row = replace(row, bindings=_bind_anonymous(tx, node_id, report) or row.bindings)
    elif not rows.list_volume_users(tx, row):
        row = replace(row, used_at=max(row.used_at, min(report.changed_at, tx.now)))
    put_volume(tx, row)
    end_move(tx, before)
    if not row.version:
        follow_moves(tx, row.name)
    _adopt_anonymous(tx, row)


def _adopt_anonymous(tx: Transaction, row: LocalVolume) -> None:
    """An older node gives a task an anonymous volume without asking for a name."""
    for binding in row.bindings if row.target else ():
        if binding.slots and (service := tx.services.get(binding.service_id)) is not None:
            adopt_volumes(tx, service)


def _is_valid(report: VolumeReport) -> bool:
    """Reject what no node of ours sends, and a damaged record, which says only that it exists."""
    is_dated = 0 < report.created_at < math.inf and math.isfinite(report.changed_at)
    is_plain = report.collection == printable(report.collection, _TEXT_CHARACTERS_MAX)
    return is_dated and is_plain and is_volume_name(report.name)


def _bind_anonymous(view: View, node_id: NodeID, report: VolumeReport) -> tuple[VolumeBinding, ...]:
    task = view.tasks.get(report.task_id)
    spec = None if task is None or task.node_id != node_id else rows.find_spec(view, task)
    if task is None or spec is None:
        return ()
    slots = () if task.status.state.is_terminal else (task.slot,)
    return (VolumeBinding(task.service_id, spec.name, ownership_of(spec.task).collection, slots),)


def store_absence(
    tx: Transaction, row_id: str, asked_at: int, removals: Sequence[RemovalReport] = ()
) -> None:
    """Forget a volume that its node does not have, unless its bindings may be needed again.

    `removals` are those that the node reports for its name. Their rows are stored first.
    """
    row = tx.table(LocalVolume).get(row_id)
    if row is None or (row.version > asked_at and not row.is_unconfirmed):
        return
    before, row = row, replace(row, moved_from=())
    had_data = row.content is VolumeContent.DATA
    row = _mark_missing(row, removals)
    has_vanished = row.removal is None
    if had_data and missing.is_gone(tx, row) and not missing.is_given_up(tx, row):
        row = replace(row, is_awaited=True)
        if has_vanished and not row.is_unconfirmed:
            row = replace(row, vanished_at=tx.now)
    is_kept = (row.bindings and is_trashed(tx, row)) or (
        has_vanished and missing.is_needed(tx, row)
    )
    if not row.target and (rows.list_volume_users(tx, row) or is_kept):
        tx.update(row)
        follow_moves(tx, row.name)
    else:
        tx.delete(LocalVolume, row.id)
    end_move(tx, before)


def _mark_missing(row: LocalVolume, removals: Sequence[RemovalReport]) -> LocalVolume:
    """Keep a known reason, since the node forgets a removal after a while."""
    if row.content is not VolumeContent.MISSING:
        row = replace(row, content=VolumeContent.MISSING, removal=None)
    own = [removal for removal in removals if row.volume_created_at in {0.0, removal.created_at}]
    # A move or a restore preserves the identity of a volume that was removed here before.
    own = [removal for removal in own if removal.removed_at >= row.arrived_at]
    if not own or row.removal is RemovalReason.NAME:
        return row
    # A volume may be removed before its first report.
    last = max(own, key=lambda removal: removal.removed_at)
    return replace(row, volume_created_at=last.created_at, removal=last.reason)


def forget_orphan(tx: Transaction, row_id: str) -> None:
    """Forget a volume of a removed node, unless a service or a restore still needs its bindings."""
    row = tx.table(LocalVolume).get(row_id)
    if row is None or row.node_id in tx.nodes:
        return
    is_awaited = any(
        s.is_awaited for s in tx.table(BackupSet).find("volume", (row.node_id, row.name))
    )
    is_needed = any(any(b.slots) and rows.find_user(tx, row, b) for b in row.bindings)
    if row.target or not (is_awaited or is_needed or missing.is_needed(tx, row)):
        tx.delete(LocalVolume, row.id)
