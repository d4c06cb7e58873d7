"""Restores a path of a removed node on another one, and lets its services follow. Pure."""

from __future__ import annotations

from manager.access.actions import SCHEDULE
from manager.access.rights import Rights, denial
from manager.backups.binds import list_service_binds
from manager.control.specs.together import format_constraint
from manager.store import Transaction, View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.volumes.paths import (
    is_pinned_to,
    list_home_nodes,
    list_lost_sets,
    move_left_path,
)
from proto.errors import PreconditionError
from proto.objects import BackupSet, Node, Service, ServiceSpec, TaskSpec, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from proto.volumes.bindlabels import overlaps
from proto.volumes.hostpaths import list_paths, pin, unpin
from scheduler import eligible, suits


def _list_pinned(view: View, row: BackupSet) -> list[Service]:
    found = (
        service
        for service in view.services
        if is_pinned_to(service.spec, row)
        and ownership_of(service.spec.task).collection == row.collection
    )
    return sorted(found, key=lambda service: service.id)


def _mounts(service: Service, path: str) -> bool:
    return any(overlaps(path, own) for own in list_paths(service.spec, only_written=False))


def _list_needed(service: Service) -> set[str]:
    return {mount.source for mount in list_service_binds(service) if mount.labels}


def _list_restored(view: View, node: Node) -> set[str]:
    rows = view.table(BackupSet).find("node_id", node.id)
    return {row.name for row in rows if row.is_bind and row.restored_at}


def choose_path_node(view: View, rights: Rights, row: BackupSet, named: Node | None) -> Node:
    """Return the node for a lost path: the named one, or else the best for its services.

    Raises:
        SwarmError: the user may not use it, or there is none.
    """
    if named is not None:
        if not rights.may_schedule(named):
            raise denial(rights.name, SCHEDULE, "that node")
        return named
    users = [service for service in _list_pinned(view, row) if _mounts(service, row.name)]
    others = {path for service in users for path in _list_needed(service)} - {row.name}
    active = set(eligible(TaskSpec(), view.nodes))

    def rank(node: Node) -> tuple[object, ...]:
        return (
            node.name != row.node_name,
            others.isdisjoint(_list_restored(view, node)),
            not all(suits(unpin(service.spec).task, node) for service in users),
            view.table(BackupSet).count("volume", (node.id, row.name)),
            view.tasks.count("node_id", node.id),
            node.id,
        )

    nodes = [node for node in view.nodes if node.id in active and rights.may_schedule(node)]
    if not nodes:
        raise PreconditionError("no node is active: name one with --node")
    return min(nodes, key=rank)


def follow_path(tx: Transaction, row: BackupSet, node: Node) -> None:
    """Move the services whose last lost path is back; `row` is its set before the restore."""
    constraint, restored = format_constraint(tx, node), _list_restored(tx, node)
    move_left_path(tx, row, constraint)

    def is_whole(service: Service) -> bool:
        back = {row.name} | restored - {other.name for other in list_lost_sets(tx, service.spec)}
        return all(any(f"{p}/".startswith(f"{b}/") for b in back) for p in _list_needed(service))

    def move(spec: ServiceSpec) -> ServiceSpec:
        return pin(spec, constraint) if is_pinned_to(spec, row) else spec

    waiting = [s for s in _list_pinned(tx, row) if not list_home_nodes(tx, s.spec)]
    users = [service for service in waiting if _mounts(service, row.name) and is_whole(service)]
    stacks = {service.spec.labels.get(NAMESPACE_LABEL) for service in users} - {None}
    for service in waiting:
        is_beside = service.spec.labels.get(NAMESPACE_LABEL) in stacks
        if service in users or (is_beside and not list_paths(service.spec, only_written=False)):
            amend_in_place(tx, service, move)
