"""Creates and changes replicated volumes in the transactions of services and stacks. Pure."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from manager.access.allowlist import require_host_access
from manager.access.caller import rights_in
from manager.access.quotas import check_volumes
from manager.control.deployments import rollback_points
from manager.store import Transaction, View
from manager.store.interruptions.lifecycle import (
    begin_interruption,
)
from manager.store.interruptions.successors import (
    list_running,
)
from manager.store.volumes import anonymous
from manager.store.volumes.replicated.rows import (
    find_mounted,
    find_volume,
    has_plugin,
    is_up,
    list_mounted,
    list_stack_volumes,
    list_users,
    store_volume,
)
from proto.access.collections import is_within
from proto.access.volumeaccess import VolumeAccess
from proto.errors import ConflictError, InvalidError, PreconditionError
from proto.ids import ID_LENGTH, base36
from proto.objects import (
    Mount,
    Node,
    Ownership,
    ReplicatedMode,
    ReplicatedVolume,
    Service,
    VolumeOperation,
    VolumeOrigin,
    VolumeSettings,
    VolumeSnapshot,
    is_global,
    ownership_of,
)
from proto.objects.replication import NO_NODE, REMOVED, REPLICATED_DRIVER, RESTORE
from proto.parsing.names import NAMESPACE_LABEL, check_volume_name
from proto.services.choices import KEEP_VOLUMES, backup_labels_in
from proto.volumes.anonymous import ORIGIN_LABEL, SHARED
from proto.volumes.replication import snapshots
from proto.volumes.replication.options import parse_settings

VOLUMES_MAX = 500
"""How many replicated volumes a cluster may have."""
NAME_CHARACTERS_MAX = 200
"""It leaves room for the suffix of the copy that a migration or a conversion keeps."""
_LASTING_FIELDS = (
    *("id", "created_at", "name", "collection", "labels", "settings", "volume_created_at"),
    *("ownership", "serial"),
)


def derive_id(tx: Transaction, text: str) -> str:
    """Return an ID that no other transaction gives."""
    digest = hashlib.sha256(f"{tx.require_cluster().id} {tx.version} {tx.now} {text}".encode())
    return base36(int.from_bytes(digest.digest()[:16]), ID_LENGTH)[:ID_LENGTH]


def name_taken(name: str) -> ConflictError:
    """Return the error for a volume that somebody may not use, or even see."""
    return ConflictError(f"the volume name {name} is taken: choose another name")


def create_volume(
    tx: Transaction,
    name: str,
    settings: VolumeSettings,
    *,
    labels: Mapping[str, str],
    ownership: Ownership,
) -> ReplicatedVolume:
    """Add an empty volume in the collection of `ownership`; the leader's loop finds its nodes.

    Raises:
        SwarmError: the name is invalid or taken, or a limit or a quota is exceeded.
    """
    check_volume_name(name)
    if len(name) > NAME_CHARACTERS_MAX:
        raise InvalidError(
            f"a replicated volume's name has at most {NAME_CHARACTERS_MAX} characters"
        )
    if find_volume(tx, name) is not None:
        raise name_taken(name)
    if len(tx.table(ReplicatedVolume)) >= VOLUMES_MAX:
        raise PreconditionError(f"a cluster has at most {VOLUMES_MAX} replicated volumes")
    row = ReplicatedVolume(
        id=derive_id(tx, name),
        owner=NO_NODE,
        name=name,
        collection=ownership.collection,
        labels=labels,
        settings=settings,
        volume_created_at=tx.now,
        ownership=None if ownership == Ownership() else ownership,
        origin=VolumeOrigin(),
    )
    row = tx.create(row)
    check_volumes(tx, row.collection)
    return row


def name_converted(name: str, now: float) -> str:
    """Return the name under which a conversion keeps the local volume."""
    return f"{name}-local-{snapshots.format_stamp(now)}"


def is_lost(view: View, row: ReplicatedVolume) -> bool:
    """Tell whether all nodes that had a volume's data were removed from the cluster."""
    complete = (s.node_id for s in row.standbys if s.is_complete or s.succeeded_at)
    return not any(node_id in view.nodes for node_id in (row.owner, *complete))


def forget_copies(row: ReplicatedVolume) -> ReplicatedVolume:
    """Return the row of a lost volume as that of a new, empty one."""
    return ReplicatedVolume(
        **{name: getattr(row, name) for name in _LASTING_FIELDS},
        epoch=row.epoch + 1,
        origin=VolumeOrigin(),
        former=(*row.former, *(standby.node_id for standby in row.standbys)),
    )


def convert_restored(
    tx: Transaction, node: Node, name: str, created_at: float, collection: str
) -> None:
    """Let a lost volume begin again from the local one into which its backup was restored."""
    row = find_volume(tx, name)
    if row is not None and row.collection == collection and is_lost(tx, row):
        origin = VolumeOrigin(former_name=name_converted(name, tx.now))
        row = replace(forget_copies(row), owner=node.id, origin=origin)
        store_volume(tx, replace(row, volume_created_at=created_at))


def refuse_local_name(view: View, name: str, mounting: str = "") -> None:
    """Refuse a name whose local volume services have: their tasks would lose its data."""
    if find_volume(view, name) is not None:
        raise name_taken(name)
    users = [
        service
        for service in list_users(view, name)
        if service.id != mounting or _mounts_locally(service, name)
    ]
    if users:
        raise ConflictError(
            f"services have a local volume named {name}: run swarm volume convert {name} to "
            "keep its data, or choose another name"
        )


def _mounts_locally(service: Service, name: str) -> bool:
    mounts = service.spec.task.container.mounts
    return any(m.source == name and m.volume_driver.name != REPLICATED_DRIVER for m in mounts)


def change_settings(
    tx: Transaction,
    row: ReplicatedVolume,
    settings: VolumeSettings,
    reached_bytes: float = math.inf,
) -> None:
    """Give a volume other options; `reached_bytes` is the size of its largest copy, if known.

    Raises:
        SwarmError: it would shrink, or exceed a quota.
    """
    old = row.settings
    if settings.size_bytes < min(old.size_bytes, reached_bytes):
        raise InvalidError(f"volume {row.name} cannot shrink")
    store_volume(tx, replace(row, settings=settings))
    if settings.size_bytes * settings.copies > old.size_bytes * old.copies:
        check_volumes(tx, row.collection)


def admit_mounts(tx: Transaction, service: Service, former: Service | None) -> None:
    """Create or change the volumes of a service's new spec, and have them snapshotted first.

    Raises:
        SwarmError: the service cannot or may not have one of them.
    """
    task = service.spec.task
    _refuse_replicas(tx, service)
    if former is not None and former.spec.task == task:
        return
    known = former.spec.task.container.mounts if former else ()
    for mount in task.container.mounts:
        if mount.type == "volume":
            _admit_mount(tx, service, mount, known)
    if former is not None:
        request_update_snapshots(tx, list_mounted(tx, former.spec.task), "")


def _refuse_replicas(view: View, service: Service) -> None:
    """Each replica has its own anonymous volumes, and a converted one has no template for that."""
    spec = service.spec
    is_shared = spec.task.container.labels.get(KEEP_VOLUMES) == SHARED
    if isinstance(spec.mode, ReplicatedMode) and spec.mode.replicas > 1 and not is_shared:
        for mount in (mount for mount in anonymous.list_own(spec) if find_mounted(view, mount)):
            raise InvalidError(
                f"service {spec.name} can have only one replica, since its anonymous volume at "
                f"{mount.target} is replicated: to share that, mount {mount.source} there by name"
            )


def snapshot_ended_revision(tx: Transaction, service: Service, former: Service | None) -> None:
    """Have a stack's volumes snapshotted if a change outside a deployment ends its revision."""
    stack = service.spec.labels.get(NAMESPACE_LABEL, "")
    rows = list_stack_volumes(tx, stack)
    if rows and (revision := rollback_points.find_ended_revision(tx, stack, service, former)):
        request_update_snapshots(tx, rows, stack, revision)


def _admit_mount(tx: Transaction, service: Service, mount: Mount, known: Sequence[Mount]) -> None:
    row, driver = find_mounted(tx, mount), mount.volume_driver
    ownership, rights = ownership_of(service.spec.task), rights_in(tx)
    if row is None and driver.name != REPLICATED_DRIVER:
        return
    if row is None and has_plugin(tx):
        require_host_access(rights, ownership.collection, ["a volume of a plugin"])
        return
    check_service(service, mount)
    if row is None:
        refuse_local_name(tx, mount.source, service.id)
        rights.require("volume.create", ownership.collection)
        settings = _parse(mount, None)
        create_volume(tx, mount.source, settings, labels=mount.volume_labels, ownership=ownership)
        return
    access = VolumeAccess(row.name, row.collection, reaches_host=False)
    is_own = access.belongs_to(ownership)
    is_foreign = not is_own and not is_within(ownership.collection, row.collection)
    is_private = NAMESPACE_LABEL in mount.volume_labels or ORIGIN_LABEL in mount.volume_labels
    if access.missing_action(ownership) or (is_private and is_foreign):
        raise name_taken(row.name)
    if driver.options and all(m.volume_driver != driver for m in known if m.source == row.name):
        # A rollback may name a size that the volume has outgrown.
        wanted = _parse(mount, VolumeSettings(size_bytes=row.settings.size_bytes))
        wanted = replace(wanted, size_bytes=max(wanted.size_bytes, row.settings.size_bytes))
        if wanted != row.settings:
            rights.require("volume.update", row.collection, f"volume {row.name}")
            change_settings(tx, row, wanted)
    if is_within(row.collection, ownership.collection):
        set_backup_labels(tx, row.name, mount.volume_labels)


def set_backup_labels(tx: Transaction, name: str, labels: Mapping[str, str]) -> None:
    """Replace a volume's backup labels, if `labels` has any or declares it for a stack."""
    row, wanted = find_volume(tx, name), backup_labels_in(labels)
    if row is not None and (wanted or NAMESPACE_LABEL in labels):
        kept = row.labels.items() - backup_labels_in(row.labels).items()
        store_volume(tx, replace(row, labels=dict(sorted(kept)) | wanted))


def _parse(mount: Mount, base: VolumeSettings | None) -> VolumeSettings:
    try:
        return parse_settings(mount.volume_driver.options, base)
    except InvalidError as error:
        raise InvalidError(f"volume {mount.source}: {error.message}") from error


def check_service(service: Service, mount: Mount) -> None:
    """Refuse a service that cannot have a replicated volume.

    Raises:
        InvalidError: the message says why.
    """
    spec = service.spec
    if not mount.source or "{{" in mount.source:
        reason = "it needs a name without a template"
    elif is_global(spec.mode):
        reason = "a global service runs on nodes that do not own it"
    elif any(attachment.target == "host" for attachment in spec.task.networks):
        reason = "a task on the host's network cannot be fenced"
    else:
        return
    raise InvalidError(f"service {spec.name} cannot mount a replicated volume: {reason}")


def snapshot_stack(tx: Transaction, before: View, stack: str) -> None:
    """Have all volumes of a stack snapshotted: any of its services may migrate their data."""
    rows = map(
        tx.table(ReplicatedVolume).get, (row.id for row in list_stack_volumes(before, stack))
    )
    if present := list(filter(None, rows)):
        revision = rollback_points.find_serving_revision(before, stack)
        request_update_snapshots(tx, present, stack, revision)


def request_update_snapshots(
    tx: Transaction, rows: Iterable[ReplicatedVolume], stack: str, revision: int = 0
) -> None:
    """Have volumes snapshotted before the updates of this transaction begin.

    With a `stack`, they end its `revision`, by default the newest. Earlier snapshots lose that
    mark even if no new one can be taken, since a rollback would otherwise go back too far.
    """
    numbers = (row.number for row in tx.stack_revisions.find("stack", stack))
    revision = revision or max(numbers, default=0)
    snapshot_id = snapshots.format_snapshot_id(snapshots.UPDATE, tx.now, f"{tx.version:x}")
    for row in rows:
        if not stack and any(snapshot.id == snapshot_id for snapshot in row.snapshots):
            continue
        others = [
            replace(s, stack="", revision=0) if (s.stack, s.revision) == (stack, revision) else s
            for s in row.snapshots
            if s.id != snapshot_id
        ]
        if (
            row.origin is not None
            or row.restoring
            or row.pending_restore
            or not is_up(tx, row.owner)
        ):
            store_volume(tx, replace(row, snapshots=tuple(others)))
            continue
        name = snapshots.name_snapshot(snapshot_id, frozenset(other.name for other in others))
        new = VolumeSnapshot(snapshot_id, name, stack=stack, revision=revision)
        automatic = [
            other
            for other in others
            if snapshots.get_kind(other.id) == snapshots.UPDATE and other.state != REMOVED
        ]
        old = automatic[: max(0, len(automatic) + 1 - snapshots.UPDATE_SNAPSHOTS_KEPT)]
        kept = (replace(other, state=REMOVED) if other in old else other for other in others)
        store_volume(tx, replace(row, snapshots=(*kept, new)))


def require_idle(row: ReplicatedVolume) -> None:
    """Refuse a volume that is being filled, moved, promoted or restored."""
    if row.operation_id or row.origin is not None:
        raise ConflictError(f"volume {row.name} is busy: see swarm volume inspect {row.name}")


def begin_restore(
    tx: Transaction, pairs: Sequence[tuple[ReplicatedVolume, str]], operation_id: str
) -> VolumeOperation:
    """Close volumes, and have their owners return each to a snapshot.

    Raises:
        SwarmError: one is busy, or its owner is down.
    """
    replaced = snapshots.format_snapshot_id(snapshots.REPLACED, tx.now, f"{tx.version:x}")
    serials = {}
    for row, snapshot_id in pairs:
        rights_in(tx).require("volume.restore", row.collection, f"volume {row.name}")
        require_idle(row)
        if not is_up(tx, row.owner):
            raise PreconditionError(f"the owner of volume {row.name} is down: promote a copy first")
        changes = {"restoring": snapshot_id, "replaced": replaced, "operation_id": operation_id}
        closed = replace(row, is_closed=True, pending_restore="", **changes)
        serials[row.id] = store_volume(tx, closed).serial
    users = (service for row, _ in pairs for service in list_users(tx, row.name))
    operation = VolumeOperation(
        id=operation_id,
        kind=RESTORE,
        names=tuple(row.name for row, _ in pairs),
        collection=pairs[0][0].collection,
        serials=serials,
        interruption=begin_interruption(list_running(tx, users)),
        message="stopping the tasks",
    )
    return tx.create(operation)


def restore_stack_volumes(tx: Transaction, stack: str, revision: int) -> list[str]:
    """Return a stack's volumes to the end of a revision, and return sentences about that.

    Raises:
        PreconditionError: it has no replicated volume, or one has no such snapshot.
    """
    pairs, names = [], []
    for row in list_stack_volumes(tx, stack):
        if (snapshot := rollback_points.find_rollback_point(tx, row, stack, revision)) is None:
            raise PreconditionError(
                f"volume {row.name} has no snapshot from the end of revision {revision}: roll back "
                f"without --volumes, and see swarm volume snapshot ls {row.name}"
            )
        pairs.append((row, snapshot.id))
        names.append(f"volume {row.name} returns to its snapshot {snapshot.name}")
    if not pairs:
        raise PreconditionError(f"stack {stack} has no replicated volume, so none has snapshots")
    if len({snapshot_id for _, snapshot_id in pairs}) > 1:
        raise PreconditionError(
            f"the volumes of stack {stack} have no common snapshot from the end of revision "
            f"{revision}: roll back without --volumes, and see swarm volume snapshot ls"
        )
    begin_restore(tx, pairs, derive_id(tx, stack))
    return names
