"""Turns what a user asks of a replicated volume into rows. Pure.

Each function raises a `SwarmError` that says why it refuses.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec.structs import replace

from gotext.durations import human_duration
from manager.access.actions import SCHEDULE
from manager.access.backupcommands import require_backup_commands
from manager.access.places import collection_of_service
from manager.access.quotas import check_volumes
from manager.access.rights import Rights, denial
from manager.control.services import replicated_volumes
from manager.replication import filling, moves, operations, promotions
from manager.replication.groups import find_group, name_node
from manager.replication.observations import Observations
from manager.replication.takeover import Takeover, plan_takeover
from manager.store import Transaction, View
from manager.store.git_sources import find_preview_in
from manager.store.interruptions.successors import (
    find_unrestartable,
    list_running,
    require_restart,
)
from manager.store.volumes.replicated.rows import (
    find_volume,
    is_up,
    list_mounted,
    list_users,
    store_volume,
)
from manager.store.volumes.trash import get_trash_seconds
from proto.errors import ConflictError, InUseError, InvalidError, NotFoundError, PreconditionError
from proto.ids import NodeID
from proto.objects import (
    Node,
    Ownership,
    ReplicatedVolume,
    Service,
    VolumeOperation,
    VolumeOrigin,
    VolumeSnapshot,
)
from proto.objects.replication import DONE, PROMOTE, REMOVED, TAKEN
from proto.parsing.names import is_volume_name
from proto.text import quoted
from proto.volumes.replication import snapshots
from proto.volumes.replication.options import parse_settings
from proto.volumes.replication.wire import VolumeChange
from proto.volumes.trash import create_in_use_error

LOSS_JITTER_SECONDS = 2.0
"""By how much the possible loss can differ between two reports of a standby."""
SNAPSHOT_CHARACTERS_MAX = 100


def find_known(view: View, rights: Rights, name: str) -> ReplicatedVolume | None:
    """Return a replicated volume if it exists for a user."""
    row = find_volume(view, name)
    return row if row is not None and rights.knows("volume", row.collection) else None


def require_volume(view: View, rights: Rights, name: str, action: str) -> ReplicatedVolume:
    """Return a replicated volume on which a user has an action."""
    if (row := find_known(view, rights, name)) is None:
        raise NotFoundError("volume", name, f"no replicated volume is named {quoted(name)}")
    rights.require(action, row.collection, f"volume {row.name}")
    return row


def describe_ownership(rights: Rights, collection: str) -> Ownership:
    """Return the nodes that a user's volume may use while no service mounts it."""
    nodes = rights.collections(SCHEDULE)
    if not nodes and not (rights.has_default_nodes and rights.exact):
        raise denial(rights.name, SCHEDULE, "any collection")
    has_default_nodes = rights.has_default_nodes and not rights.is_admin
    return Ownership(collection=collection, nodes=nodes, has_default_nodes=has_default_nodes)


def require_restartable(view: View, services: Iterable[Service]) -> None:
    """Refuse to stop tasks that would not start again."""
    if reason := find_unrestartable(view, services):
        raise ConflictError(reason)


def require_destination(view: View, rights: Rights, node: Node) -> None:
    """Refuse a node that cannot take a user's volumes now."""
    if not rights.may_schedule(node):
        raise denial(rights.name, SCHEDULE, "that node")
    if not is_up(view, node.id):
        raise PreconditionError(f"node {node.name} is down")


def update_options(
    tx: Transaction, rights: Rights, change: VolumeChange, seen: Observations
) -> None:
    """Change some options of a volume. A size that no copy has reached can be taken back."""
    row = require_volume(tx, rights, change.name, "volume.update")
    reports = [seen.find_report(row, node_id) for node_id in row.members]
    sizes = (row.settings.size_bytes if report is None else report.size_bytes for report in reports)
    is_known = not row.owner or any(report and report.size_bytes for report in reports)
    reached = max(sizes, default=0) if is_known else row.settings.size_bytes
    replicated_volumes.change_settings(
        tx, row, parse_settings(change.options, row.settings), reached
    )


def change_collection(tx: Transaction, rights: Rights, name: str, collection: str) -> None:
    """Put a volume into another collection."""
    row = require_volume(tx, rights, name, "volume.move")
    require_backup_commands(rights, collection, row.labels)
    store_volume(tx, replace(row, collection=collection))
    if collection != row.collection:
        check_volumes(tx, collection)


def remove_volume(
    tx: Transaction, rights: Rights, name: str, *, is_purged: bool = False
) -> ReplicatedVolume:
    """Have all copies of a volume removed, which no service mounts, and return it."""
    row = require_volume(tx, rights, name, "volume.remove")
    if is_purged:
        rights.require("volume.purge", row.collection, f"volume {name}")
    refuse_used_volume(tx, rights, row)
    if (operation := tx.table(VolumeOperation).get(row.operation_id)) is not None:
        operations.end_operation(tx, operation, f"volume {name} was removed", is_failed=True)
    is_kept = get_trash_seconds(tx) > 0 and not is_purged
    if is_kept and find_preview_in(tx, row.collection) is None:
        row = replace(row, is_trashed=True, last_owner=row.owner)
    operations.mark_removed(tx, row)
    return row


def list_mounting(view: View, row: ReplicatedVolume) -> list[Service]:
    """Return the services that mount a volume."""
    return [
        user for user in list_users(view, row.name) if row in list_mounted(view, user.spec.task)
    ]


def list_clones(view: View, row: ReplicatedVolume) -> list[ReplicatedVolume]:
    """Return the volumes that are being cloned from one."""
    return [
        clone for clone in _list_present(view) if clone.origin and clone.origin.volume_id == row.id
    ]


def refuse_used_volume(view: View, rights: Rights, row: ReplicatedVolume) -> None:
    """Refuse to remove a volume that a service mounts, or that is being cloned."""
    users = {
        f"service {user.spec.name}": rights.knows("service", collection_of_service(user))
        for user in list_mounting(view, row)
    }
    if users:
        raise create_in_use_error(row.name, users)
    if list_clones(view, row):
        raise InUseError(f"remove {row.name}: volume is in use - it is being cloned")


def _list_present(view: View) -> list[ReplicatedVolume]:
    return [row for row in view.table(ReplicatedVolume) if not row.is_removed]


def request_move(
    tx: Transaction, rights: Rights, name: str, node: Node, operation_id: str
) -> VolumeOperation:
    """Begin to move a volume, with those that its services mount too."""
    group = find_group(tx, first := require_volume(tx, rights, name, "volume.migrate"))
    rows = [row for row in group.read_rows(tx) if row.owner == first.owner]
    for row in rows:
        rights.require("volume.migrate", row.collection, "a volume of the same service")
        replicated_volumes.require_idle(row)
    if first.owner == node.id:
        message = f"it is on {node.name} already"
        return VolumeOperation(id="", names=(name,), state=DONE, message=message)
    if not is_up(tx, first.owner):
        raise PreconditionError(f"the owner of volume {name} is down: see swarm volume inspect")
    require_destination(tx, rights, node)
    if group.find_anchor(tx):
        raise PreconditionError(
            f"the services of volume {name} also have a local volume: migrate that one, and this "
            "one follows"
        )
    if node.id not in group.list_eligible(tx):
        raise PreconditionError(
            f"node {node.name} is not active, or the services of volume {name} may not run there"
        )
    if misfit := group.find_misfit(tx, node.id):
        raise PreconditionError(misfit)
    require_restartable(tx, group.services)
    return moves.begin_move(tx, rows, node.id, operation_id)


def request_promotion(
    tx: Transaction, rights: Rights, change: VolumeChange, seen: Observations, operation_id: str
) -> VolumeOperation:
    """Begin a promotion that loses no more than the user accepts, or only describe it."""
    group = find_group(tx, first := require_volume(tx, rights, change.name, "volume.promote"))
    rows = [row for row in group.read_rows(tx) if row.owner == first.owner]
    report = seen.find_owner_report(first)
    if is_up(tx, first.owner) and (report is None or report.is_active or not report.error):
        raise PreconditionError(
            f"node {name_node(tx, first.owner)}, which owns volume {first.name}, is not down: "
            "swarm volume migrate moves it without a loss"
        )
    for row in rows:
        rights.require("volume.promote", row.collection, "a volume of the same service")
        replicated_volumes.require_idle(row)
    if (takeover := plan_takeover(tx, first, group, seen)) is None:
        raise PreconditionError(f"no node that responds has a complete copy of {first.name}")
    if takeover.obstacles and not change.ignore_obstacles:
        raise PreconditionError(
            f"volume {first.name} cannot fail over from {name_node(tx, first.owner)}: "
            f"{'; '.join(takeover.obstacles)}. Start that node again to keep its last writes; "
            "if it is gone for good, add --ignore-obstacles"
        )
    rows, chosen = list(takeover.rows), takeover.candidate
    # An owner that is only cut off from the managers goes on until it is revoked.
    growth = max(row.settings.interval_seconds for row in rows) * (chosen.fenced_at > seen.now)
    loss = math.ceil(chosen.loss_seconds + growth + LOSS_JITTER_SECONDS)
    message = _describe_takeover(tx, takeover, loss)
    if change.dry_run:
        return VolumeOperation(
            id="",
            kind=PROMOTE,
            names=tuple(row.name for row in rows),
            destination=chosen.node_id,
            state=DONE,
            loss_seconds=loss,
            message=message,
        )
    if change.max_loss_seconds is None or not change.max_loss_seconds > 0:
        raise InvalidError(f"say with MaxLossSeconds how much may be lost: {message}")
    if chosen.loss_seconds > change.max_loss_seconds:
        raise PreconditionError(f"more than {change.max_loss_seconds:g} s could be lost: {message}")
    return promotions.begin_promotion(tx, rows, operation_id, change.max_loss_seconds, chosen)


def _describe_takeover(view: View, takeover: Takeover, loss_seconds: int) -> str:
    chosen = takeover.candidate
    age = (
        f" is outdated by {human_duration(loss_seconds).lower()} at most, and" * chosen.is_outdated
    )
    guess = "" if chosen.is_exact or age else " (by its clock, since it has rebooted)"
    copy = f"the copy on {name_node(view, chosen.node_id)}"
    return "; ".join(
        (*takeover.obstacles, f"{copy}{age} may lack the last {loss_seconds} s{guess}")
    )


def _find_snapshot(row: ReplicatedVolume, name: str) -> VolumeSnapshot | None:
    return next((s for s in row.snapshots if s.name == name and s.state != REMOVED), None)


def _require_snapshot(row: ReplicatedVolume, name: str) -> VolumeSnapshot:
    if (snapshot := _find_snapshot(row, name)) is None:
        raise NotFoundError("snapshot", name, f"volume {row.name} has no snapshot {quoted(name)}")
    return snapshot


def list_holders(row: ReplicatedVolume, snapshot_id: str, seen: Observations) -> list[NodeID]:
    """Return the nodes that report a snapshot, the owner first."""
    reports = ((node_id, seen.find_report(row, node_id)) for node_id in row.members)
    return [node_id for node_id, report in reports if report and snapshot_id in report.snapshots]


def create_snapshot(
    tx: Transaction, rights: Rights, change: VolumeChange, nonce: str
) -> VolumeSnapshot:
    """Have the owner take a snapshot; a repetition with the same nonce finds the first."""
    row = require_volume(tx, rights, change.name, "volume.snapshot")
    for snapshot in (found for found in row.snapshots if found.id.endswith(f".{nonce}")):
        return snapshot
    replicated_volumes.require_idle(row)
    if not is_up(tx, row.owner):
        raise PreconditionError(f"the owner of volume {row.name} is down")
    kept = [snapshot for snapshot in row.snapshots if snapshot.state != REMOVED]
    if len(kept) >= snapshots.SNAPSHOTS_MAX:
        raise PreconditionError(f"a volume has at most {snapshots.SNAPSHOTS_MAX} snapshots")
    snapshot_id = snapshots.format_snapshot_id(snapshots.MANUAL, tx.now, nonce)
    name = change.snapshot or snapshots.name_snapshot(snapshot_id, frozenset(s.name for s in kept))
    if not is_volume_name(name) or len(name) > SNAPSHOT_CHARACTERS_MAX:
        raise InvalidError(
            f"invalid snapshot name {quoted(name)}: use 2 to {SNAPSHOT_CHARACTERS_MAX} letters, "
            "digits, dots, dashes and underscores"
        )
    if _find_snapshot(row, name) is not None:
        raise ConflictError(f"volume {row.name} has a snapshot {name} already")
    new = VolumeSnapshot(snapshot_id, name)
    store_volume(tx, replace(row, snapshots=(*row.snapshots, new)))
    return new


def remove_snapshot(tx: Transaction, rights: Rights, change: VolumeChange) -> None:
    """Have all nodes delete a snapshot."""
    row = require_volume(tx, rights, change.name, "volume.snapshot")
    gone = _require_snapshot(row, change.snapshot)
    is_cloned = any(
        other.origin and other.origin.snapshot == gone.id for other in _list_present(tx)
    )
    if is_cloned or gone.id in {row.restoring, row.pending_restore} or row.operation_id:
        raise ConflictError(f"volume {row.name} is busy: see swarm volume inspect {row.name}")
    kept = (replace(found, state=REMOVED) if found == gone else found for found in row.snapshots)
    store_volume(tx, replace(row, snapshots=tuple(kept)))


def request_restore(
    tx: Transaction, rights: Rights, change: VolumeChange, seen: Observations, operation_id: str
) -> VolumeOperation:
    """Begin to return a volume to a snapshot."""
    row = require_volume(tx, rights, change.name, "volume.restore")
    snapshot = _require_snapshot(row, change.snapshot)
    holders = list_holders(row, snapshot.id, seen)
    if holders and row.owner not in holders and seen.find_owner_report(row) is not None:
        name = name_node(tx, holders[0])
        raise PreconditionError(
            f"snapshot {snapshot.name} is only on {name}: run swarm volume migrate {row.name} "
            f"{name} first, or clone the snapshot"
        )
    if snapshot.state != TAKEN:
        raise ConflictError(f"snapshot {snapshot.name} is not taken yet")
    require_restartable(tx, find_group(tx, row).services)
    require_restart(tx, list_running(tx, list_users(tx, row.name)))
    return replicated_volumes.begin_restore(tx, [(row, snapshot.id)], operation_id)


def request_clone(
    tx: Transaction, rights: Rights, change: VolumeChange, seen: Observations, operation_id: str
) -> VolumeOperation:
    """Begin a new volume from a snapshot, or from the present state, in the same collection."""
    source = require_volume(tx, rights, change.name, "volume.use")
    rights.require("volume.create", source.collection)
    origin, owner = VolumeOrigin(volume_id=source.id), source.owner
    if change.snapshot:
        origin = replace(origin, snapshot=_require_snapshot(source, change.snapshot).id)
        owner = next(iter(list_holders(source, origin.snapshot, seen)), owner)
    else:
        replicated_volumes.require_idle(source)
    if not is_up(tx, owner):
        raise PreconditionError(f"node {name_node(tx, owner)}, which has the data, is down")
    replicated_volumes.refuse_local_name(tx, change.to)
    row = replicated_volumes.create_volume(
        *(tx, change.to, parse_settings(change.options, source.settings)),
        labels={},
        ownership=describe_ownership(rights, source.collection),
    )
    return filling.begin_fill(tx, replace(row, owner=owner, origin=origin), operation_id)
