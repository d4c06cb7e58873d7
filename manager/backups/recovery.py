"""Plans the restore of a whole cluster from a target, and prepares the state for it. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from gotext.units import human_size
from manager.backups.binds import find_restore_task, find_users, list_service_binds
from manager.backups.coverage import list_excluded
from manager.backups.damage import describe_skipped
from manager.backups.moments import choose_recovery_backup, list_recovery_warnings
from manager.backups.namesakes import follow_records, list_outdated
from manager.backups.sets import find_schedule, list_services, mark_gone
from manager.backups.settings import adopt_recipient
from manager.backups.states import describe_states, rank_states
from manager.backups.users import match_users
from manager.control.nodes.control import with_removed
from manager.control.references import find_node
from manager.control.services.replicated_volumes import forget_copies, is_lost
from manager.store import Transaction, View, backup_sets
from manager.store.backup_sets import get_keys, get_target
from manager.store.services.trial_isolation import find_way_out
from manager.store.volumes.affinity import is_excluded
from manager.store.volumes.paths import is_pinned_to, list_home_nodes
from manager.store.volumes.replicated.rows import store_volume
from manager.store.volumes.slots import list_current_users
from proto.access.collections import SYSTEM, is_within_any
from proto.errors import InvalidError, NotFoundError, with_message
from proto.ids import NodeID
from proto.objects import (
    BackupEntry,
    BackupSet,
    BackupTarget,
    Node,
    NodeDescription,
    NodeRole,
    NodeSpec,
    ReplicatedVolume,
    Service,
    VolumeOperation,
    ownership_of,
)
from proto.objects.backups import CLUSTER_SET_ID
from proto.volumes.backupwire import RecoveryPlan

_RECORDED_FIELDS = (
    "entries",
    "record",
    "directory",
    "config_file",
    "key_file",
    "stored_bytes",
    "chains",
)


class Recovery(NamedTuple):
    """The state to restore, the labels of its new manager, and what the user is told."""

    view: View
    labels: Mapping[str, str]
    plan: RecoveryPlan


def choose_state(records: Sequence[BackupSet]) -> tuple[BackupSet, BackupEntry]:
    """Return the cluster's set, and its last backup with images if there is one."""
    for row in records:
        if row.id == CLUSTER_SET_ID and row.entries:
            return row, rank_states(row)[0]
    raise InvalidError("the target has no backup of the cluster's state that this key opens")


def plan_recovery(  # noqa: PLR0917 -- all that the plan depends on
    state: View,
    records: Sequence[BackupSet],
    target: BackupTarget,
    keep_nodes: Sequence[str],
    hostname: str,
    now: float,
    *,
    entry: BackupEntry | None = None,
    has_images: bool = True,
    is_isolated: bool = False,
) -> Recovery:
    """Return a state without the lost nodes, in which their volumes await their restore.

    `entry` is the backup that has the state, if not that of `choose_state`.

    Raises:
        NotFoundError: a node to keep is not in the state.
    """
    tx, kept = Transaction(state, now), {_find_former(state, name).id for name in keep_nodes}
    keys = get_keys(tx)
    assert keys is not None
    keys = replace(keys, is_isolated=is_isolated)
    tx.update(keys)
    former = get_target(tx)
    assert former is not None
    target = replace(
        target, stall_seconds=former.stall_seconds, drill_schedule=former.drill_schedule
    )
    tx.update(
        replace(
            target, version=former.version, recipient=former.recipient, schedule=former.schedule
        )
    )
    adopt_recipient(tx, records)
    _merge_records(tx, records)
    follow_records(tx, state, records)
    _revive_paths(tx, kept)
    binds = [r for r in tx.table(BackupSet) if r.is_bind and r.is_present and r.node_id not in kept]
    for row in (row for row in binds if not row.entries):
        mark_gone(tx, row)
    newest = {
        (row.node_id, row.name): row
        for row in sorted(tx.table(BackupSet), key=lambda row: row.volume_created_at)
        if row.name and row.is_present and row.node_id not in kept
    }
    present = [row for row in tx.table(BackupSet) if row.name and row.is_present]
    present = [row for row in present if not row.is_bind]
    outdated = [r for r in list_outdated(tx, present) if newest.get((r.node_id, r.name)) == r]
    for row in outdated:
        del newest[row.node_id, row.name]
        tx.update(replace(row, is_present=False, is_awaited=False, users=()))
    for row in newest.values():
        if row.entries:
            users = (
                find_users(state, row)
                if row.is_bind
                else tuple(list_current_users(tx, row.node_id, row.name, row.users))
            )
            awaited = replace(row, is_awaited=True, destination=NodeID(""), users=users)
            tx.update(replace(awaited, failures=0, error=""))
    lost = [node for node in state.nodes if node.id not in kept]
    for node in lost:
        tx.delete(Node, node.id)
        cluster = tx.require_cluster()
        tx.update(replace(cluster, removed_nodes=with_removed(cluster, node, now=now)))
    _forget_lost_copies(tx)
    heirs = [node for node in lost if node.name == hostname or len(state.nodes) == 1]
    labels = heirs[0].spec.labels if heirs else {}
    own = Node(
        id=NodeID(""),
        spec=NodeSpec(labels=labels),
        description=NodeDescription(hostname=hostname),
        role=NodeRole.MANAGER,
    )
    view = tx.to_view()
    steps, warnings = _describe_volumes(
        view, list(filter(None, (view.table(BackupSet).get(r.id) for r in newest.values()))), own
    )
    own_set, preferred = choose_state(records)
    first = _describe_state(state, own_set, entry or preferred, lost, has_images=has_images)
    plan = RecoveryPlan(
        states=describe_states(own_set),
        recipient=(get_target(view) or former).recipient,
        steps=(*first, *steps, *_describe_outdated(outdated), *_describe_isolation(view)),
        is_isolated=is_isolated,
        warnings=(
            *warnings,
            *sorted(f"no backup of {row.title}" for row in binds if not row.entries),
            *(f"no backup of {what}" for what in list_excluded(view)),
        ),
    )
    return Recovery(view, labels, plan)


def _revive_paths(tx: Transaction, kept: set[NodeID]) -> None:
    """Count the paths as present that a service still needs, such as those of a removed node."""
    sets = [row for row in tx.table(BackupSet) if row.is_bind and row.entries]
    for service in sorted(tx.services, key=lambda service: service.id):
        if any(node.id in kept for node in list_home_nodes(tx, service.spec)):
            continue
        for mount in (mount for mount in list_service_binds(service) if mount.labels):
            own = [r for r in sets if r.name == mount.source and is_pinned_to(service.spec, r)]
            if own and not any(row.is_present for row in own):
                last = max(own, key=lambda row: (row.entries[-1].taken_at, row.id))
                if (row := tx.table(BackupSet).get(last.id)) is not None:
                    tx.update(replace(row, is_present=True))


def note_image_damage(view: View, error: str, now: float) -> View:
    """Return a state whose next backup first repairs the repository with the images."""
    tx = Transaction(view, now)
    if error and (row := tx.table(BackupSet).get(CLUSTER_SET_ID)) is not None:
        tx.update(replace(row, verify_error=error, is_repaired=False))
    return tx.to_view()


def _forget_lost_copies(tx: Transaction) -> None:
    """Let replicated volumes without a kept copy begin anew, and the others use that copy."""
    for row in list(tx.table(ReplicatedVolume)):
        if not row.is_removed and is_lost(tx, row):
            store_volume(tx, forget_copies(row))
        elif not row.is_removed:
            for found in [s for s in tx.table(BackupSet) if s.is_awaited and s.name == row.name]:
                tx.update(replace(found, is_awaited=False))
    used = {row.operation_id for row in tx.table(ReplicatedVolume)}
    for operation in [found for found in tx.table(VolumeOperation) if found.id not in used]:
        tx.delete(VolumeOperation, operation.id)


def _find_former(state: View, name: str) -> Node:
    try:
        return find_node(state, name)
    except NotFoundError as error:
        names = ", ".join(sorted(node.name for node in state.nodes))
        raise with_message(error, f"{error.message}: the backup has {names}") from None


def _needs_worker(view: View, service: Service) -> bool:
    """Tell whether a user's tasks must stay off the new manager, since a kept node is a worker."""
    is_closed = len(view.nodes) > 0 and not view.access_settings.schedules_on_managers
    return is_closed and not is_within_any(SYSTEM, ownership_of(service.spec.task).nodes)


def _merge_records(tx: Transaction, records: Sequence[BackupSet]) -> None:
    """Take the backups from the records, and the rest from whichever is newer."""
    tx.allow_parts()
    recorded = {record.id for record in records}
    for row in list(tx.table(BackupSet)):
        if row.id not in recorded and row.entries:
            tx.update(replace(row, entries=()))
    for record in records:
        known = tx.table(BackupSet).get(record.id)
        if known is None:
            tx.create(match_users(tx, record))
        else:
            base = known if known.version > record.version else match_users(tx, record)
            if known.is_present and not base.is_present and list_services(tx, known):
                base = known  # The services of this state still need a volume that was removed.
            if known.is_bind or list_services(tx, known):  # Their stack may have moved since.
                base = replace(base, collection=known.collection)
            fields = {name: getattr(record, name) for name in _RECORDED_FIELDS}
            tx.update(replace(base, version=known.version, **fields))


def _describe_state(
    state: View, cluster: BackupSet, entry: BackupEntry, lost: Sequence[Node], *, has_images: bool
) -> list[str]:
    first = (
        f"restore the state of {rfc3339(int(entry.taken_at))} (services: {len(state.services)}, "
        f"accounts: {len(state.accounts)}, images: {len(state.images)}; "
        f"{human_size(entry.size_bytes)}), with this node as the only manager"
    )
    steps = [first]
    if entry.flaw:
        steps.append(f"restore no images, since {entry.flaw}")
    elif not has_images:
        steps.append("restore no images")
    elif entry.damage and len(state.images):
        steps.append("restore the images as far as they are readable, since this backup is damaged")
    if later := cluster.entries[cluster.entries.index(entry) + 1 :]:
        reason = ", which lack the images" if all(other.flaw for other in later) else ""
        steps.append(f"pass over the later backups of the state{reason}")
    if lost:
        steps.append(f"remove the former nodes {', '.join(sorted(node.name for node in lost))}")
    kept = sorted({node.name for node in state.nodes} - {node.name for node in lost})
    return [*steps, *(f"keep node {name} with its volumes, for swarm rejoin" for name in kept)]


def _describe_isolation(view: View) -> Iterator[str]:
    if not backup_sets.is_isolated(view):
        return
    yield "keep the tasks from reaching anything outside their networks, and order no certificates"
    for service in sorted(view.services, key=lambda service: service.spec.name):
        if reason := find_way_out(view, service.spec.task):
            yield f"start no task of service {service.spec.name}, since {reason}"


def _describe_outdated(rows: Sequence[BackupSet]) -> list[str]:
    return [
        f"leave out volume {row.name} of {row.node_name}, since services had another of this name "
        f"last; its backups stay, for swarm volume restore --node {row.node_name} --to NAME "
        f"{row.name}"
        for row in sorted(rows, key=lambda row: (row.name, row.node_name))
        if row.entries
    ]


def _describe_volumes(
    view: View, rows: Sequence[BackupSet], own: Node
) -> tuple[list[str], list[str]]:
    steps, warnings, names = [], [], set()
    for row in sorted(rows, key=lambda row: (row.name, row.id)):
        services = list_services(view, row)
        if not row.entries:
            if services and find_schedule(view, row) is not None:  # `list_excluded` has the others.
                warnings.append(
                    f"{row.title} has no backup, so its services wait until you run swarm volume "
                    f"recover --empty {row.name}"
                )
            continue
        entry = choose_recovery_backup(view, row)
        where = "on this node"
        if unfit := [s.spec.name for s in services if is_excluded(find_restore_task(view, s), own)]:
            where = f"when a node meets the constraints of service {unfit[0]}"
        elif unfit := [s.spec.name for s in services if _needs_worker(view, s)]:
            where = "on a worker, or here after swarm access update --schedule-on-managers"
        elif row.name in names:
            where = "when a node joins that has no volume of this name"
        names |= set() if unfit else {row.name}
        taken = f"{rfc3339(int(entry.taken_at))}, {human_size(entry.size_bytes)}"
        taken += ", and its log until the last stored commit" if entry.chain else ""
        kind, condition = ("path", ", if it is missing or empty") if row.is_bind else ("volume", "")
        steps.append(f"restore {kind} {row.name} of {row.node_name} ({taken}) {where}{condition}")
        if entry.damage:
            warnings.append(f"{row.title} has only damaged backups, so its restore will fail")
        elif skipped := describe_skipped(row, entry):
            warnings.append(f"{row.title}: {skipped}")
        if entry.flaw:
            warnings.append(f"{row.title} has only inconsistent backups")
    return steps, [*warnings, *list_recovery_warnings(view)]
