"""Makes a copy in a node's trash a replicated volume again, by an adoption. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.access.rights import Rights
from manager.control.services import replicated_volumes
from manager.replication import filling, operations, requests
from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.rows import get_volume
from proto.errors import ConflictError
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeContent, VolumeOperation, VolumeOrigin
from proto.objects.replication import FILL
from proto.volumes.replication.options import parse_settings
from proto.volumes.trash import TrashEntry, create_taken_error


def can_restore(view: View, removed: ReplicatedVolume) -> bool:
    """Tell whether the trash gets all writes of a volume that was just removed."""
    has_data = removed.origin is None or bool(removed.origin.left_copy)
    return removed.is_trashed and has_data and removed.last_owner in view.nodes


def request_restore(
    tx: Transaction, rights: Rights, node_id: NodeID, entry: TrashEntry, operation_id: str
) -> VolumeOperation:
    """Begin to restore a node's copy, under the name and in the collection that `entry` has.

    Raises:
        SwarmError: the name is taken, or the volume would exceed a quota.
    """
    copy, name = entry.copy, entry.name
    if copy is None:
        raise ConflictError(f"the record of the copy {entry.id} is damaged: restore another copy")
    local = get_volume(tx, node_id, name)
    if find_volume(tx, name) or (local.version and local.content is not VolumeContent.MISSING):
        raise create_taken_error(name, entry.id)
    replicated_volumes.refuse_local_name(tx, name)
    ownership = requests.describe_ownership(rights, entry.collection)
    settings = parse_settings(copy.options)
    row = replicated_volumes.create_volume(
        tx, name, settings, labels=copy.labels, ownership=ownership
    )
    row = replace(
        row,
        owner=node_id,
        origin=VolumeOrigin(snapshot=copy.head, left_copy=entry.id),
        volume_created_at=copy.created_at,
        snapshots=entry.snapshots,
    )
    if entry.last_owner and entry.last_owner != node_id:
        move_backup_set(tx, name, copy.created_at, entry.last_owner, node_id)
    operation = VolumeOperation(
        id=operation_id,
        kind=FILL,
        destination=node_id,
        phase=filling.ADOPTING,
        message="restoring it from the trash",
    )
    return operations.begin_operation(tx, operation, [row])
