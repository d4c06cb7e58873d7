"""Finds a node for a volume whose own is gone, and leads its tasks there. Pure."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from manager.backups.binds import find_restore_task, may_follow
from manager.backups.jobs import AWAITED_RETRY_SECONDS, is_postponed, list_open, queue_job
from manager.backups.lostpaths import follow_path
from manager.backups.moments import choose_recovery_backup
from manager.backups.sets import describe_volume, find_set, list_services
from manager.control.services.replicated_volumes import convert_restored
from manager.control.specs.together import format_constraint
from manager.store import Transaction, View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.volumes.bindings import record_content
from manager.store.volumes.locations import move_homes
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.rows import get_volume
from proto.errors import ConflictError
from proto.ids import NodeID, new_id
from proto.objects import (
    BackupJob,
    BackupSet,
    Node,
    NodeState,
    ServiceSpec,
    TaskSpec,
    VolumeContent,
)
from proto.objects.backups import RESTORE, is_bind_name
from proto.system.storedtimes import has_elapsed
from proto.text import printable
from proto.volumes.bindlabels import overlaps
from proto.volumes.hostpaths import HOME_LABEL, list_paths, pin
from scheduler import eligible
from worker.copying.messages import VolumeFacts

ARRIVAL_SECONDS_MAX = 30.0
"""How long a new node, such as the restored manager, may take to become ready."""


def choose_node(view: View, rows: Sequence[BackupSet]) -> Node | str:
    """Return a node for volumes that belong together, or the reason why there is none.

    It fits all their services and has no volume of their names. One with the former hostname is
    preferred, and then the one with the fewest volumes.
    """
    nodes = list(view.nodes)
    fitting = set(eligible(TaskSpec(), nodes))
    for service in (service for row in rows for service in list_services(view, row)):
        task = find_restore_task(view, service)
        candidates = [node for node in nodes if node.id in fitting]
        if candidates and not (fitting := set(eligible(task, candidates))):
            if eligible(replace(task, ownership=None), candidates):
                return (
                    f"the author of service {service.spec.name} may not use the nodes that fit: "
                    "join a worker, or run swarm access update --schedule-on-managers"
                )
            named = printable(", ".join(task.placement.constraints), 300)
            text = f"no active node meets the constraints of service {service.spec.name}"
            return f"{text} ({named})" if named else text
    own = {row.id for row in rows}
    held: dict[NodeID, list[str]] = {}
    for row in view.table(BackupSet):
        if row.id not in own and row.is_present:
            held.setdefault(row.destination if row.is_awaited else row.node_id, []).append(row.name)
    names = {row.name for row in rows if row.is_awaited or not row.is_bind}
    free = [n for n in nodes if n.id in fitting and names.isdisjoint(held.get(n.id, ()))]
    if not free:
        return "each node that fits has a volume of this name" if fitting else "no node is active"
    free = [node for node in free if not node.is_unreachable] or free
    return min(free, key=lambda n: (n.name != rows[0].node_name, len(held.get(n.id, ())), n.id))


def group_awaited(view: View) -> Iterator[list[BackupSet]]:
    """Yield the awaited volumes in groups: those of one former node that services link."""
    # Of several volumes with one name, a node gets the one that had its hostname.
    names, awaited = (
        {node.name for node in view.nodes},
        view.table(BackupSet).find("is_awaited", True),
    )
    rest = sorted(awaited, key=lambda row: (row.node_name not in names, row.name, row.id))
    while rest:
        group = [rest.pop(0)]
        for row in group:
            services = {user.service_id for user in row.users}
            for other in [r for r in rest if r.node_id == row.node_id]:
                is_nested = row.is_bind and other.is_bind and overlaps(row.name, other.name)
                if is_nested or any(user.service_id in services for user in other.users):
                    rest.remove(other)
                    group.append(other)
        yield group


def queue_awaited(tx: Transaction, group: Sequence[BackupSet], rng: random.Random) -> None:
    """Give a group of awaited volumes a node, and queue their restores."""
    rows = [row for row in map(tx.table(BackupSet).get, (r.id for r in group)) if row]
    busy = {job.set_id for job in list_open(tx)}
    kept = next(filter(None, (tx.nodes.get(row.destination) for row in rows)), None)
    node = kept or choose_node(tx, rows)
    if isinstance(node, str) and any(_is_arriving(other, tx.now) for other in tx.nodes):
        return
    if not isinstance(node, str) and kept is None:
        _move_pins(tx, rows, node)
    for row in rows:
        if row.id in busy or not row.is_awaited or is_postponed(tx, row, RESTORE, tx.now):
            continue
        if isinstance(node, str):
            tx.update(replace(row, error=node, failures=0))
        elif parents := _list_parents(row, rows):
            tx.update(replace(row, destination=node.id, error=parents[0].error))
        elif not row.failures or has_elapsed(row.attempted_at, AWAITED_RETRY_SECONDS, tx.now):
            entry = choose_recovery_backup(tx, row)
            job = BackupJob(
                id=new_id(rng), kind=RESTORE, entry_id=entry.id, node_id=node.id, name=row.name
            )
            job = replace(job, replays_log=bool(entry.chain))
            queue_job(tx, tx.update(replace(row, destination=node.id, error="")), job)


def _list_parents(row: BackupSet, rows: Sequence[BackupSet]) -> list[BackupSet]:
    """Return the paths to restore before one inside them, after which they would not be empty."""
    return [other for other in rows if other.is_awaited and row.name.startswith(f"{other.name}/")]


def check_skipped_path(view: View, row: BackupSet, node: Node) -> None:
    """Accept a path's files in place of its backup only if they came with a path around it.

    Raises:
        ConflictError: they are other files, on which its services must not start unasked.
    """
    others = view.table(BackupSet).find("node_id", node.id) if row.is_awaited else ()
    if any(other.restored_at and row.name.startswith(f"{other.name}/") for other in others):
        return
    choice = "cancel the restore to use them" if row.is_awaited else "name another node with --node"
    raise ConflictError(
        f"{row.name} on {node.name} has files, which may be outdated: move them away, or {choice}"
    )


def _move_pins(tx: Transaction, rows: Sequence[BackupSet], node: Node) -> None:
    """Let services follow their paths, with those that were only pinned to be beside them."""
    users = {s.id: s for row in rows for s in list_services(tx, row) if may_follow(tx, s)}
    homes, constraint = (
        {s.spec.labels[HOME_LABEL] for s in users.values()},
        format_constraint(tx, node),
    )
    homes.discard(constraint)

    def move(spec: ServiceSpec) -> ServiceSpec:
        return pin(spec, constraint) if spec.labels.get(HOME_LABEL) in homes else spec

    for service in [s for s in tx.services if s.spec.labels.get(HOME_LABEL) in homes]:
        if service.id in users or not list_paths(service.spec, only_written=False):
            amend_in_place(tx, service, move)


def _is_arriving(node: Node, now: float) -> bool:
    return node.status.state is not NodeState.READY and not has_elapsed(
        node.created_at, ARRIVAL_SECONDS_MAX, now
    )


def _has_successor(view: View, row: BackupSet) -> bool:
    """Tell whether a set's node has a volume of its name, whose services have to stay with that."""
    volume = get_volume(view, row.node_id, row.name)
    exists = bool(volume.version) and volume.content is not VolumeContent.MISSING
    return exists and is_up(view, row.node_id) and volume.volume_created_at != row.volume_created_at


def adopt_volume(tx: Transaction, row: BackupSet, node: Node, facts: VolumeFacts) -> None:
    """Let a restored volume succeed the one of its name that is gone: it gets the set and tasks."""
    other = find_set(tx, node.id, facts)
    if is_bind_name(facts.name):
        if not row.is_awaited and row.node_id not in tx.nodes:
            follow_path(tx, row, node)
        if other is None or other.id != row.id:
            _succeed(tx, replace(row, users=()), other, node, facts)
        return
    if not facts.is_replicated:
        volume = replace(get_volume(tx, node.id, facts.name), collection=facts.collection)
        record_content(tx, volume, facts.created_at, f"restored from a backup of {row.name}")
    if facts.name != row.name or (other is not None and other.id == row.id):
        return
    if node.id != row.node_id and not _has_successor(tx, row):
        mounting = {service.id for service in list_services(tx, row)}
        users = [user for user in row.users if user.service_id in mounting]
        move_homes(tx, row.name, users, row.node_id, node.id)
    convert_restored(tx, node, facts.name, facts.created_at, facts.collection)
    _succeed(tx, row, other, node, facts)


def _succeed(
    tx: Transaction, row: BackupSet, other: BackupSet | None, node: Node, facts: VolumeFacts
) -> None:
    """Give a set the restored volume, unless the `other` set of that has backups."""
    row = replace(row, is_awaited=False, destination=NodeID(""), error="", failures=0)
    if facts.collection != row.collection or (other is not None and other.foreign is not None):
        tx.update(replace(row, is_present=False))  # That volume has backups of its own.
        return
    if other is not None:
        tx.delete(BackupSet, other.id)
    tx.update(describe_volume(row, node, facts))
