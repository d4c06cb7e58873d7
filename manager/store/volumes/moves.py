"""Follows a local volume into its stack's new collection, until its node has it there. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.objects import LocalVolume, Ownership, ServiceSpec, ownership_of, with_ownership
from proto.volumes.volumereports import VolumeMove, VolumeReport


def list_moves(view: View, node_id: NodeID) -> tuple[VolumeMove, ...]:
    """Return the moves that a node has yet to make."""
    found = view.table(LocalVolume).find("moving", node_id)
    return tuple(VolumeMove(row.name, row.moved_from, row.collection) for row in found)


def find_collection(row: LocalVolume, reported: str) -> str:
    """Return the collection of a volume that its node has in `reported`."""
    return row.collection if reported in row.moved_from else reported


def take_back(view: View, row: LocalVolume, report: VolumeReport) -> LocalVolume:
    """Undo a move that a restored state predates, since its services could not mount the volume."""
    is_moved = row.volume_created_at == report.created_at and row.collection != report.collection
    if is_moved and view.feature_level == FEATURE_LEVEL and rows.list_volume_users(view, row):
        return replace(row, moved_from=(report.collection,))
    return row


def end_move(tx: Transaction, before: LocalVolume) -> None:
    """End the access to a name in its former collections, where others can now create it."""
    ended = {(before.name, path) for path in before.moved_from}
    for row in rows.list_named(tx, before.name) if ended else ():
        ended -= {(row.name, path) for path in (row.collection, *row.moved_from)}
    if not ended:
        return

    def forget(spec: ServiceSpec) -> ServiceSpec:
        old = ownership_of(spec.task)
        kept = tuple(pair for pair in old.kept_volumes if pair not in ended)
        new = replace(old, kept_volumes=kept)
        return spec if new == old else with_ownership(spec, None if new == Ownership() else new)

    for service in [row for row in tx.services if forget(row.spec) is not row.spec]:
        amend_in_place(tx, service, forget)
