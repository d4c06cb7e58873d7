"""Stores and looks up what the nodes have in their trash. Pure."""

from __future__ import annotations

import math

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.access.collections import ROOT
from proto.ids import NodeID
from proto.objects import LocalVolume, TrashedVolume
from proto.parsing.names import is_volume_name
from proto.services.choices import VOLUME_TRASH
from proto.text import printable
from proto.volumes.volumereports import RemovalReport

TRASHED_MAX = 100_000
"""With so many rows, a cluster adds only the volumes that have bindings."""
_TEXT_CHARACTERS_MAX = 1024


def list_trashed(view: View, name: str) -> list[TrashedVolume]:
    """Return the volumes with a name in the trash of the cluster's nodes, the newest first."""
    rows = (
        row for row in view.table(TrashedVolume).find("name", name) if row.node_id in view.nodes
    )
    return sorted(rows, key=lambda row: (-row.removed_at, row.id))


def is_trashed(view: View, row: LocalVolume) -> bool:
    """Tell whether the trash of a volume's own node has it."""
    return any(
        (found.node_id, found.volume_created_at) == (row.node_id, row.volume_created_at)
        for found in list_trashed(view, row.name)
    )


def get_trash_seconds(view: View) -> float:
    """Return for how long the cluster's nodes keep removed volumes."""
    return VOLUME_TRASH.of({} if view.cluster is None else view.cluster.spec.labels)


def store_trashed(tx: Transaction, node_id: NodeID, report: RemovalReport) -> None:
    """Add the row of an entry. An entry never changes."""
    key, table = f"{node_id}/{report.id}", tx.table(TrashedVolume)
    if key in table or node_id not in tx.nodes:
        return
    is_bound = f"{node_id}/{report.name}" in tx.table(LocalVolume)
    if report.is_kept and is_valid_removal(report) and (is_bound or len(table) < TRASHED_MAX):
        row = TrashedVolume(
            id=key,
            name=report.name,
            collection=report.collection or ROOT,
            volume_created_at=report.created_at,
            removed_at=report.removed_at,
            reason=report.reason,
            is_replicated=report.is_replicated,
        )
        tx.create(row)


def is_valid_removal(report: RemovalReport) -> bool:
    """Reject what no node of ours sends."""
    texts = (report.id, report.collection)
    is_plain = all(text == printable(text, _TEXT_CHARACTERS_MAX) for text in texts)
    is_dated = math.isfinite(report.created_at) and math.isfinite(report.removed_at)
    return is_plain and is_dated and report.id.isalnum() and is_volume_name(report.name)


def forget_trashed(tx: Transaction, row_id: str) -> None:
    """Forget an entry that was restored or purged, or whose node was removed."""
    if row_id in tx.table(TrashedVolume):
        tx.delete(TrashedVolume, row_id)
