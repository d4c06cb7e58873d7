"""Turns what a user asks for into jobs. To a user, the sets of other collections do not exist."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import NoReturn

from msgspec.structs import replace

from gotext.timestamps import MOMENT_SECONDS_MAX, rfc3339
from manager.access.actions import HOST_ACCESS, SCHEDULE
from manager.access.rights import Rights, denial
from manager.backups.chains import choose_base, find_log_end
from manager.backups.jobs import (
    CANCELLED,
    end_job,
    list_joint,
    list_open,
    queue_job,
    record_failure,
    require_target,
)
from manager.backups.lostpaths import choose_path_node
from manager.backups.moments import refuse_mixed_restore
from manager.backups.namesakes import list_existing, list_lost, list_predecessors
from manager.backups.placement import choose_node
from manager.backups.retention import find_last_good
from manager.backups.sets import find_schedule, list_services, mark_gone
from manager.backups.tasks import remove_helper
from manager.control.services.replicated_volumes import is_lost
from manager.store import Transaction, View
from manager.store.volumes.locations import list_data_nodes
from manager.store.volumes.missing import give_up
from manager.store.volumes.replicated.rows import find_volume, is_up
from manager.store.volumes.rows import get_volume
from manager.store.volumes.slots import find_bound_nodes
from manager.store.volumes.unwritten import find_mounted_copy
from proto.errors import ConflictError, InvalidError, NotFoundError, PreconditionError
from proto.ids import NodeID, new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    BackupEntry,
    BackupJob,
    BackupSet,
    DatabaseUpgrade,
    Node,
    NodeState,
    ReplicatedMode,
    Service,
)
from proto.objects.backups import BACKUP, QUEUED, REMOVE, RESTORE, VERIFY
from proto.parsing.names import check_volume_name
from proto.text import quoted
from proto.volumes.backupwire import VolumeChoice


def may_know(rights: Rights, row: BackupSet) -> bool:
    """Tell whether a user may know of a set. That of a bind mount has the files of a node."""
    may_read = not row.is_bind or rights.allows(HOST_ACCESS, row.collection)
    return may_read and rights.knows("backup", row.collection)


def may_know_job(view: View, rights: Rights, job: BackupJob) -> bool:
    """Tell whether a user may know of a job, whose set may be gone."""
    row = view.table(BackupSet).get(job.set_id) or BackupSet(id=job.set_id)
    return may_know(rights, replace(row, collection=job.collection))


def list_visible(view: View, rights: Rights, name: str = "") -> list[BackupSet]:
    """Return the sets of volumes that a user may know of; with a name, only those."""
    rows = (
        row
        for row in view.table(BackupSet)
        if row.name and name in {"", row.name} and may_know(rights, row)
    )
    return sorted(rows, key=lambda row: (row.name, row.node_name, row.volume_created_at))


def _is_on(row: BackupSet, reference: str) -> bool:
    return reference == row.node_name or row.node_id.startswith(reference)


def _describe_missing(choice: VolumeChoice) -> str:
    return f"no volume named {quoted(choice.name)} has a backup: see swarm volume backups"


def _choose_one(rows: Sequence[BackupSet], name: str, missing: str) -> BackupSet:
    if not rows:
        raise NotFoundError("volume", name, missing)
    if len({row.node_id for row in rows}) > 1:
        nodes = ", ".join(sorted({row.node_name for row in rows}))
        raise InvalidError(f"the name {name} belongs to volumes on {nodes}: choose with --node")
    present = [row for row in rows if row.is_present]
    if len(rows) > 1 and len(present) != 1:
        raise InvalidError(
            f"several removed volumes had the name {name}: choose a backup with --id, from swarm "
            f"volume backups {name}"
        )
    return (present or rows)[0]


def _find_entry(rows: Sequence[BackupSet], choice: VolumeChoice) -> tuple[BackupSet, BackupEntry]:
    found = [(r, e) for r in rows for e in r.entries if e.id.startswith(choice.backup_id)]
    if not found:
        message = f"volume {quoted(choice.name)} has no backup {quoted(choice.backup_id)}"
        raise NotFoundError("backup", choice.backup_id, message)
    if len(found) > 1:
        raise InvalidError(
            f"several backups begin with {quoted(choice.backup_id)}: give more of it"
        )
    return found[0]


def _queue_for(
    tx: Transaction, rights: Rights, action: str, row: BackupSet, job: BackupJob
) -> BackupJob:
    rights.require(action, row.collection, f"volume {row.name}")
    return queue_job(tx, row, replace(job, is_manual=True, allowed=rights.collections(action)))


def request_backup(tx: Transaction, rights: Rights, choice: VolumeChoice, job_id: str) -> BackupJob:
    """Queue the backup of one volume."""
    require_target(tx, BACKUP)
    rows = [
        row
        for row in list_visible(tx, rights, choice.name)
        if row.is_present and not row.is_awaited and _is_on(row, choice.node)
    ]
    where = f"node {quoted(choice.node)}" if choice.node else "any node that responds"
    row = _choose_one(rows, choice.name, f"no such volume on {where}: {quoted(choice.name)}")
    if row.obstacle:
        raise PreconditionError(f"{row.title} cannot be backed up: {row.obstacle}")
    job = _find_queued(tx, row, BACKUP) or BackupJob(id=job_id, kind=BACKUP)
    if row.is_bind:  # To name a path is to agree to its size.
        job = replace(job, name=row.name)
        if job.version:
            tx.update(job)
    return _queue_for(tx, rights, "backup.create", row, job)


def _find_queued(view: View, row: BackupSet, kind: str) -> BackupJob | None:
    jobs = view.table(BackupJob).find("set_id", row.id)
    return next((j for j in jobs if (j.kind, j.state, j.is_manual) == (kind, QUEUED, True)), None)


def request_for_set(
    tx: Transaction, row: BackupSet, kind: str, rng: random.Random
) -> BackupJob | None:
    """Queue a set's part of `backup-target run` or `verify`; None if it has none."""
    require_target(tx, kind)
    # Damage to a repository can also be why its first backup fails.
    is_verifiable = row.entries or (row.error and row.foreign is not None)
    if not (is_verifiable if kind == VERIFY else find_schedule(tx, row)):
        return None
    job = _find_queued(tx, row, kind) or BackupJob(id=new_id(rng), kind=kind, is_manual=True)
    return queue_job(tx, row, job)


def request_restore(
    tx: Transaction, rights: Rights, choice: VolumeChoice, node: Node | None, job_id: str
) -> BackupJob:
    """Queue a restore; `node` is the one that `choice` names, if it is in the cluster."""
    row, entry, node = plan_restore(tx, rights, choice, node)
    name = choice.to or find_mounted_copy(tx, row.name, row.collection)
    job = BackupJob(id=job_id, kind=RESTORE, entry_id=entry.id, node_id=node.id, name=name)
    if tx.feature_level == FEATURE_LEVEL:
        is_alone = bool(choice.backup_id) and not choice.before
        job = replace(job, replays_log=bool(entry.chain) and not is_alone, moment=choice.before)
    return _queue_for(tx, rights, "backup.restore", row, job)


def plan_restore(
    view: View, rights: Rights, choice: VolumeChoice, node: Node | None
) -> tuple[BackupSet, BackupEntry, Node]:
    """Return the backup and the destination of a restore that the user may ask for."""
    require_target(view, RESTORE)
    row, entry = _choose_backup(view, rights, choice, node)
    if row.is_bind and not choice.to:
        return row, entry, _choose_for_path(view, rights, row, node)
    if row.is_bind and choice.force:
        raise InvalidError(f"the backup of {row.title} is restored into a new volume: omit --force")
    name = choice.to or find_mounted_copy(view, row.name, row.collection)
    check_volume_name(name)
    rights.require("backup.restore", row.collection, f"volume {row.name}")
    if choice.to:
        rights.require("volume.create", row.collection)
    if any(other.is_open and other.volume == name for other in view.table(DatabaseUpgrade)):
        raise ConflictError(f"volume {name} is being upgraded: wait for the end")
    node = node or _find_owner(view, name) or _find_existing(view, rights, row, name)
    node = node or _choose_destination(view, row)
    if (owner := _find_owner(view, name)) is not None and owner.id != node.id:
        raise ConflictError(f"volume {name} is replicated: restore it on its owner {owner.name}")
    if node.id != row.node_id and not rights.may_schedule(node):
        raise denial(rights.name, SCHEDULE, "that node")
    _require_up(node)
    own = view.nodes.get(row.node_id)
    is_reachable = own is not None and own.status.state is not NodeState.DOWN
    if name == row.name and row.is_present and is_reachable and node.id != row.node_id:
        raise ConflictError(
            f"{row.title} still exists: restore it there, or make another volume with --to"
        )
    if name == row.name and own is None and owner is None:
        _refuse_other_node(view, row, node)
    is_in_place = name == row.name and row.is_present and node.id == row.node_id
    if is_in_place and not choice.force and view.refuses_harm:
        refuse_mixed_restore(view, row)
    return row, entry, node


def _choose_for_path(view: View, rights: Rights, row: BackupSet, named: Node | None) -> Node:
    """Return the node on which a path itself is restored, which never replaces files."""
    rights.require("backup.restore", row.collection, f"volume {row.name}")
    if (home := view.nodes.get(row.destination)) is not None:
        return home  # Another backup for the restore of a cluster.
    if row.node_id in view.nodes or row.is_awaited:
        raise InvalidError(
            f"the backup of {row.title} is restored into a new volume: name it with --to; the "
            "path itself comes back only after its node was removed"
        )
    return _require_up(choose_path_node(view, rights, row, named))


def _require_up(node: Node) -> Node:
    if node.status.state is NodeState.DOWN:
        raise PreconditionError(
            f"node {node.name} is down: if it is gone for good, name another one with --node"
        )
    return node


def _find_existing(view: View, rights: Rights, row: BackupSet, name: str) -> Node | None:
    """Return the node of the volume that `--to` names, if there is one."""
    volumes = list_existing(view, name, row.collection) if name != row.name else []
    found = filter(None, (view.nodes.get(volume.node_id) for volume in volumes))
    nodes = [node for node in found if node.id == row.node_id or rights.may_schedule(node)]
    if len(nodes) > 1:
        names = ", ".join(sorted(node.name for node in nodes))
        raise InvalidError(f"the name {name} belongs to volumes on {names}: choose with --node")
    return nodes[0] if nodes else None


def _list_user_nodes(view: View, row: BackupSet) -> list[Node]:
    """Return the nodes on which the slots that had a set's volume have its name now."""
    bound = {s.id: find_bound_nodes(view, s, row.name) for s in list_services(view, row)}
    found = {bound.get(user.service_id, {}).get(user.slot, "") for user in row.users}
    return list(filter(None, map(view.nodes.get, sorted(found))))


def _refuse_other_node(view: View, row: BackupSet, node: Node) -> None:
    """Refuse to restore a removed node's volume where its services would not get it."""
    used = [other for other in _list_user_nodes(view, row) if is_up(view, other.id)]
    if used and node.id not in {other.id for other in used}:
        raise ConflictError(
            f"the services of {row.title} have a new volume on {used[0].name}: restore it there, "
            "or make another volume with --to"
        )


def _find_owner(view: View, name: str) -> Node | None:
    """Return the owner of a replicated volume; None for a local one, or one without any copy."""
    row = find_volume(view, name)
    if row is None or is_lost(view, row):
        return None
    owner = view.nodes.get(row.owner)
    if owner is None or owner.status.state is NodeState.DOWN:
        raise PreconditionError(
            f"the owner of volume {name} is down: run swarm volume promote {name} first, or remove "
            "all nodes that had its copies"
        )
    return owner


def _choose_backup(
    view: View, rights: Rights, choice: VolumeChoice, node: Node | None
) -> tuple[BackupSet, BackupEntry]:
    rows = [row for row in list_visible(view, rights, choice.name) if row.entries]
    on_node = [row for row in rows if _is_on(row, choice.node)]
    if choice.node and node is None and not on_node:
        raise NotFoundError("node", choice.node)
    if not 0 <= choice.before < MOMENT_SECONDS_MAX:
        raise InvalidError("the time of a restore must be between the years 1970 and 9999")
    if choice.backup_id:
        row, named = _find_entry(rows, choice)
        if choice.before and not (named.chain and named.taken_at <= choice.before):
            raise InvalidError("specify either --id or --at, unless the backup's log has that time")
        return row, named
    if on_node and node is not None and is_up(view, node.id):
        if lost := [row for row in list_lost(view, rows, on_node) if row not in on_node]:
            _refuse_namesakes([*lost, *on_node])
    elif not on_node and len({row.node_id for row in rows}) > 1 and node is not None:
        _refuse_namesakes(rows)
    missing = _describe_missing(choice)
    row = _choose_one(on_node or rows, choice.name, missing)
    if earlier := list_predecessors(rows, row):
        _refuse_namesakes([*earlier, row])
    entry = choose_base(row, choice.before)
    if entry is None:
        until = f" from before {rfc3339(int(choice.before))}" if choice.before else ""
        until += " that is whole" if any(other.damage for other in row.entries) else ""
        raise PreconditionError(
            f"{row.title} has no consistent backup{until}: choose one of swarm volume backups "
            f"{row.name} with --id"
        )
    return row, entry


def _refuse_namesakes(rows: Sequence[BackupSet]) -> NoReturn:
    """Ask for the source, where `--node` may name the destination."""
    choices = "; ".join(
        f"--id {entry.id[:12]}{f' --at {rfc3339(end)}' if end else ''} for that of "
        f"{row.node_name}, from {rfc3339(int(end or entry.taken_at))}"
        for row in rows
        for entry in [find_last_good(row.entries) or row.entries[-1]]
        for end in [find_log_end(row, entry)]
    )
    raise InvalidError(f"several volumes named {rows[0].name} have backups: add {choices}")


def _choose_destination(view: View, row: BackupSet) -> Node:
    """Return the volume's node; if that was removed, that of its successor, or one that fits."""
    services = {user.service_id for user in row.users}
    successors = (
        other.node_id
        for other in view.table(BackupSet)
        if (other.name, other.collection, other.is_present) == (row.name, row.collection, True)
        and not set(row.users).isdisjoint(other.users)
        and all(user.slot for user in other.users if user.service_id in services)
    )
    used = (node.id for node in _list_user_nodes(view, row))
    # The other volumes of its services may have been restored already.
    beside = {key for user in list_services(view, row) for key in _list_lone_homes(view, user)}
    preferred = (row.node_id, *used, *sorted(successors), *sorted(beside))
    for node in filter(None, map(view.nodes.get, preferred)):
        return node
    found = choose_node(view, [row])
    if isinstance(found, str):
        raise PreconditionError(f"{found}: name a node with --node")
    return found


def _list_lone_homes(view: View, service: Service) -> set[NodeID]:
    """Return the nodes with volumes of a service, unless its replicas have one each."""
    is_single = service.spec.mode in {ReplicatedMode(replicas=0), ReplicatedMode(replicas=1)}
    return list_data_nodes(view, service) if is_single else set()


def request_removal(
    tx: Transaction, rights: Rights, choice: VolumeChoice, job_id: str
) -> BackupJob:
    """Queue the deletion of one backup, or of all of a volume.

    Where a removed volume and a present one have the name, the removed one goes first.
    """
    require_target(tx, REMOVE)
    rows = [
        row
        for row in list_visible(tx, rights, choice.name)
        if (row.entries or row.chains or not row.is_present) and _is_on(row, choice.node)
    ]
    if choice.backup_id:
        row, entry = _find_entry(rows, choice)
        job = BackupJob(id=job_id, kind=REMOVE, entry_id=entry.id)
    else:
        rows = [row for row in rows if not row.is_present] or rows
        rows = rows[:1] if len({row.node_id for row in rows}) == 1 else rows
        row = _choose_one(rows, choice.name, _describe_missing(choice))
        job = BackupJob(id=job_id, kind=REMOVE)
    if row.is_awaited:
        raise ConflictError(f"{row.title} awaits its restore: cancel that first")
    return _queue_for(tx, rights, "backup.remove", row, job)


def cancel_restore(tx: Transaction, rights: Rights, choice: VolumeChoice) -> list[BackupJob]:
    """End the restores of a volume, and let the services that wait for one start without it."""
    rows = [row for row in list_visible(tx, rights, choice.name) if _is_on(row, choice.node)]
    jobs = [job for job in list_open(tx) if job.kind == RESTORE]
    rows = [row for row in rows if row.is_awaited or any(job.set_id == row.id for job in jobs)]
    row = _choose_one(rows, choice.name, f"no restore of volume {quoted(choice.name)} is pending")
    rights.require("backup.restore", row.collection, f"volume {row.name}")
    jobs = [job for job in jobs if job.set_id == row.id]
    for job in jobs:
        remove_helper(tx, job.id)
        end_job(tx, job.id, CANCELLED, is_failed=True)
    if row.is_awaited:
        _give_up(tx, replace(row, is_awaited=False))
    return jobs


def _give_up(tx: Transaction, row: BackupSet) -> None:
    if row.is_bind:
        mark_gone(tx, replace(row, users=(), destination=NodeID("")))
    else:
        mark_gone(tx, row)
        give_up(tx, get_volume(tx, row.node_id, row.name))


def cancel_job(tx: Transaction, job_id: str) -> None:
    """End a job of any kind, if it is open. A volume that awaits its restore goes on waiting."""
    job = tx.table(BackupJob).get(job_id)
    if job is None or not job.is_open:
        return
    remove_helper(tx, job.id)
    if job.kind == RESTORE:
        record_failure(tx, job.id, CANCELLED)
    else:
        end_job(tx, job.id, CANCELLED, is_failed=True)


def _cancel_joint(tx: Transaction, jobs: Sequence[BackupJob]) -> list[BackupJob]:
    job_ids = dict.fromkeys(member.id for job in jobs for member in list_joint(tx, job))
    tx.allow_parts()
    for job_id in job_ids:
        cancel_job(tx, job_id)
    return list(filter(None, map(tx.table(BackupJob).get, job_ids)))


def cancel_by_id(tx: Transaction, prefix: str | None) -> list[BackupJob]:
    """End the open job whose ID begins with a text, or all for None; return those that ended."""
    jobs = [j for j in list_open(tx) if prefix is None or (prefix and j.id.startswith(prefix))]
    if prefix is not None and not jobs:
        message = f"no job {quoted(prefix)} runs or waits: see swarm backup-target inspect"
        raise NotFoundError("job", prefix, message)
    if prefix is not None and len(jobs) > 1:
        raise InvalidError(f"several jobs begin with {quoted(prefix)}: give more of the ID")
    return _cancel_joint(tx, jobs)


def cancel_for_volume(
    tx: Transaction, rights: Rights, choice: VolumeChoice, kind: str
) -> list[BackupJob]:
    """End a volume's jobs of the kind `BACKUP` or `REMOVE`, for a user who may start them."""
    noun, action = ("backup", "backup.create") if kind == BACKUP else ("deletion", "backup.remove")
    jobs = [job for job in list_open(tx) if job.kind == kind]
    rows = [
        row
        for row in list_visible(tx, rights, choice.name)
        if choice.name and _is_on(row, choice.node) and any(job.set_id == row.id for job in jobs)
    ]
    row = _choose_one(rows, choice.name, f"no {noun} of volume {quoted(choice.name)} is pending")
    rights.require(action, row.collection, f"volume {row.name}")
    return _cancel_joint(tx, [job for job in jobs if job.set_id == row.id])
