"""Moves a stack's volumes and their backups."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.backupcommands import require_backup_commands
from manager.access.caller import caller_of, rights_in
from manager.access.quotas import check_volumes
from manager.control.specs.authorization import volume_names
from manager.control.stacks.moving.move import Move
from manager.control.stacks.projects import read_table
from manager.store import Transaction, View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.volumes import rows
from manager.store.volumes.bindings import put_volume
from manager.store.volumes.replicated.rows import find_volume, is_up, list_users, store_volume
from manager.store.volumes.slots import list_task_volumes
from proto.errors import ConflictError
from proto.ids import ServiceID
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    BackupJob,
    BackupSet,
    DatabaseUpgrade,
    LocalVolume,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    VolumeOperation,
    ownership_of,
    with_ownership,
)
from proto.objects.backups import CLUSTER_SET_ID, RESTORE
from proto.objects.replication import RUNNING
from proto.parsing.names import NAMESPACE_LABEL
from proto.volumes.bindlabels import normalize_path
from proto.volumes.copies import name_place


class Kept(NamedTuple):
    """The volumes that nodes still have in a former collection, as in `Ownership.kept_volumes`."""

    pairs: frozenset[tuple[str, str]]
    templates: dict[str, set[str]]

    def list_for(self, spec: ServiceSpec) -> tuple[tuple[str, str], ...]:
        """Return those that a spec mounts."""
        sources = volume_names(spec.task)
        names = sources.union(*(self.templates.get(source, ()) for source in sources))
        return tuple(sorted(pair for pair in self.pairs if pair[0] in names))


def move_volumes(tx: Transaction, move: Move) -> Kept:
    """Move the volumes that the stack declares, or that only it mounts.

    Raises:
        SwarmError: a permission is missing, a quota is exceeded, or a volume is busy.
    """
    _add_starting(tx, move)
    templates: dict[str, set[str]] = {}
    for spec in move.specs:
        for row in tx.table(LocalVolume).find("service", spec.name):
            for binding in (b for b in row.bindings if b.service_name == spec.name):
                templates.setdefault(binding.template, set()).add(row.name)
    names = _list_names(tx, move, templates)
    _refuse_busy(tx, move, names)
    # A service that was moved alone has left its volumes behind.
    left = {pair for row in move.services for pair in ownership_of(row.spec.task).kept_volumes}
    pairs, outsiders = set[tuple[str, str]](), {row.id: row for row in move.list_outsiders(tx)}
    for name in sorted(names):
        places = move.sources | {path for other, path in left if other == name} - {move.target}
        users = [
            outsiders[key] for key in sorted(_list_user_ids(tx, name, places)) if key in outsiders
        ]
        if users and not _is_declared(move, name):
            pairs |= _leave(tx, move, name, places)
            continue
        pairs |= _move_named(tx, move, name, places)
        for service in users:
            _keep_access(tx, service, (name, move.target))
    _move_bindings(tx, move)
    _move_path_backups(tx, move)
    _keep_managers(tx, move)
    return Kept(frozenset(pairs), templates)


def _add_starting(tx: Transaction, move: Move) -> None:
    """A task that is starting may create a volume before its node learns of the move."""
    for service in move.services:
        for task in tx.tasks.find("service_id", service.id):
            spec = rows.find_spec(tx, task)
            if spec and task.node_id in tx.nodes and not task.status.state.is_terminal:
                for bound in list(list_task_volumes(tx, spec, task)):
                    if bound.volume.id not in tx.table(LocalVolume):
                        put_volume(tx, bound.volume)


def _list_names(view: View, move: Move, templates: dict[str, set[str]]) -> set[str]:
    """Return what any version mounts, or has mounted, and the copies of a project's paths."""
    sources = {source for spec in move.specs for source in volume_names(spec.task)}
    names = sources.union(*templates.values())
    places = {name_place(name) for name in names}
    places.update(name_place(mount.place) for mount in read_table(view, move.stack))
    names.update(key for key in view.table(LocalVolume).keys("name") if name_place(key) in places)
    for row in view.table(ReplicatedVolume):
        if name_place(row.name) in places or row.labels.get(NAMESPACE_LABEL) == move.stack:
            names.add(row.name)
    return {name for name in names if not rows.is_template(name)}


def _refuse_busy(view: View, move: Move, names: set[str]) -> None:
    """These create a volume in the collection that they began with."""
    busy = {n for row in view.table(VolumeOperation).find("state", RUNNING) for n in row.names}
    busy.update(job.name for job in view.table(BackupJob) if job.is_open and job.kind == RESTORE)
    busy.update(row.volume for row in view.table(DatabaseUpgrade) if row.is_open)
    if move.sources and (found := busy & names):
        raise ConflictError(
            f"stack {move.stack} was not moved, since volume {min(found)} is being restored, "
            "migrated or upgraded: try again afterwards"
        )


def _list_rows(view: View, name: str, places: frozenset[str]) -> Iterator[LocalVolume]:
    return (row for row in rows.list_named(view, name) if row.collection in places)


def _list_user_ids(view: View, name: str, places: frozenset[str]) -> set[ServiceID]:
    """Return the services that have one of these volumes, and not only another of their name."""
    mounting = list_users(view, name)
    if (shared := find_volume(view, name)) is not None:
        return {service.id for service in mounting if shared.collection in places}
    bound = (s for row in _list_rows(view, name, places) for s in rows.list_volume_users(view, row))
    near = (service for service in mounting if ownership_of(service.spec.task).collection in places)
    return {service.id for service in (*bound, *near)}


def _is_declared(move: Move, name: str) -> bool:
    mounts = (mount for row in move.services for mount in row.spec.task.container.mounts)
    return any(
        mount.source == name and mount.volume_labels.get(NAMESPACE_LABEL) == move.stack
        for mount in mounts
    )


def _leave(view: View, move: Move, name: str, places: frozenset[str]) -> set[tuple[str, str]]:
    found = [find_volume(view, name), *rows.list_named(view, name)]
    paths = {row.collection for row in found if row is not None} & places
    if any(name in volume_names(service.spec.task) for service in move.services):
        for path in sorted(paths):
            rights_in(view).require("volume.use", path, f"volume {name}")
            move.note_shared("volume", name, path)
    return {(name, path) for path in paths}


def _move_named(
    tx: Transaction, move: Move, name: str, places: frozenset[str]
) -> set[tuple[str, str]]:
    """Move all volumes of a name, and return where nodes still have them."""
    pairs, moved, stuck = set[tuple[str, str]](), set[str](), set[str]()
    if (shared := find_volume(tx, name)) is not None and shared.collection in places:
        require_backup_commands(rights_in(tx), move.target, shared.labels)
        ownership = shared.ownership and replace(shared.ownership, collection=move.target)
        store_volume(tx, replace(shared, collection=move.target, ownership=ownership))
        check_volumes(tx, move.target)
        moved.add(shared.collection)
    for row in _list_rows(tx, name, places):
        if _move_local(tx, move, row):
            moved.add(row.collection)
        else:
            pairs.add((name, row.collection))
            stuck.add(row.node_id)
    for row in _list_rows(tx, name, frozenset({move.target})):
        pairs.update((name, path) for path in row.moved_from if path != move.target)
    for backups in list(tx.table(BackupSet)):
        if backups.name == name and backups.collection in places and backups.node_id not in stuck:
            moved.add(backups.collection)
            _move_backups(tx, backups, move.target)
    for path in sorted(moved):
        rights_in(tx).require("volume.move", path, f"volume {name}")
        rights_in(tx).require("volume.create", move.target)
    move.moved += [f"volume {name}"] if moved else []
    return pairs


def _move_local(tx: Transaction, move: Move, row: LocalVolume) -> bool:
    """Order the move from a volume's node; tell whether that knows such orders."""
    node = tx.nodes.get(row.node_id)
    if node is None:
        tx.update(replace(row, collection=move.target, moved_from=()))
        return True
    if min(tx.feature_level, node.description.engine.feature_level) < FEATURE_LEVEL:
        move.warnings.append(
            f"volume {row.name} on {node.name} stays in {row.collection}: move the stack again "
            "when that node and the managers are upgraded"
        )
        return False
    if not is_up(tx, node.id):
        move.warnings.append(f"node {node.name} is down, and moves {row.name} when it returns")
    former = tuple(sorted({*row.moved_from, row.collection}))
    tx.update(replace(row, collection=move.target, moved_from=former))
    return True


def _move_backups(tx: Transaction, row: BackupSet, target: str) -> None:
    rights = rights_in(tx)
    require_backup_commands(rights, target, row.labels)
    if row.entries:
        rights.require("backup.restore", row.collection, row.title)
    # A command that has outlived its label was allowed for the tasks of the former collection.
    command = row.restore_command if rights.allows("container.exec", target) else ""
    tx.update(replace(row, collection=target, restore_command=command, record=""))


def _move_path_backups(tx: Transaction, move: Move) -> None:
    """Also have the state backed up, or its restore would return the stack to its former owners."""
    paths = _list_paths(move.services) - _list_paths(move.list_outsiders(tx))
    for row in list(tx.table(BackupSet)) if move.sources else ():
        if row.id == CLUSTER_SET_ID and tx.feature_level == FEATURE_LEVEL:
            tx.update(replace(row, access_digest="moved"))
        elif row.name in paths and row.collection in move.sources:
            _move_backups(tx, row, move.target)


def _list_paths(services: Iterable[Service]) -> set[str]:
    mounts = (mount for service in services for mount in service.spec.task.container.mounts)
    return {normalize_path(mount.source) for mount in mounts if mount.type == "bind"}


def _keep_access(tx: Transaction, service: Service, pair: tuple[str, str]) -> None:
    def keep(spec: ServiceSpec) -> ServiceSpec:
        old = ownership_of(spec.task)
        return with_ownership(spec, replace(old, kept_volumes=_add(old.kept_volumes, [pair])))

    caller = caller_of(tx)
    assert caller is not None
    caller.authored.add(service.spec.name)
    amend_in_place(tx, tx.services.get(service.id) or service, keep)


def _add(
    pairs: Iterable[tuple[str, str]], more: Iterable[tuple[str, str]]
) -> tuple[tuple[str, str], ...]:
    return tuple(sorted({*pairs, *more}))


def _move_bindings(tx: Transaction, move: Move) -> None:
    """A later service inherits a binding only in its collection."""
    for name in sorted({spec.name for spec in move.specs}):
        for row in list(tx.table(LocalVolume).find("service", name)):
            bindings = tuple(
                replace(binding, collection=move.target)
                if binding.service_name == name and binding.collection in move.sources
                else binding
                for binding in row.bindings
            )
            tx.update(replace(row, bindings=bindings))


def _keep_managers(tx: Transaction, move: Move) -> None:
    """Let services stay on a manager that keeps them for their volumes. Unused entries expire."""
    tasks = [service.spec.task for service in move.services]
    used = {
        (ownership_of(task).collection, source)
        for task in tasks
        for source in (*volume_names(task), *task.placement.constraints)
    }
    for node in list(tx.nodes):
        if added := [(move.target, source) for _, source in used.intersection(node.kept_volumes)]:
            tx.update(replace(node, kept_volumes=_add(node.kept_volumes, added)))
