"""Plans the migration of local volumes, and their conversion to replicated ones. Pure.

The caller asks the nodes first, which know the labels and containers of their volumes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.rights import Rights
from manager.control.services import replicated_volumes
from manager.replication import filling, requests
from manager.replication.groups import name_node
from manager.replication.operations import list_unchecked
from manager.store import Transaction, View
from manager.store.backup_sets import move_backup_set
from manager.store.interruptions.lifecycle import (
    begin_interruption,
)
from manager.store.interruptions.successors import (
    find_misfit,
    list_needed,
    list_running,
    list_templates,
    require_restart,
)
from manager.store.volumes.bindings import record_content
from manager.store.volumes.locations import homes_of, move_homes
from manager.store.volumes.missing import MOVED
from manager.store.volumes.replicated.rows import find_volume, list_users
from manager.store.volumes.rows import get_volume, list_named, list_volume_users
from manager.store.volumes.slots import list_bound_users, list_current_users
from manager.store.volumes.specs.anonymous_data import fix_name
from proto.errors import ConflictError, InvalidError, NotFoundError, PreconditionError
from proto.ids import NodeID, ServiceID
from proto.objects import (
    Node,
    Service,
    Task,
    TaskSpec,
    VolumeContent,
    VolumeOperation,
    VolumeOrigin,
    VolumeUser,
    is_global,
)
from proto.objects.replication import DONE, FAILED, MIGRATE, RUNNING
from proto.text import quoted
from proto.volumes.replication.options import parse_settings
from proto.volumes.replication.snapshots import format_stamp
from proto.volumes.replication.wire import VolumeChange
from scheduler import eligible
from worker.copying.messages import VolumeFacts

Inventories = Mapping[NodeID, Sequence[VolumeFacts]]
"""The named volumes of the nodes that have responded."""


class _Cargo(NamedTuple):
    """The volumes of a migration, and what has to run at its destination."""

    names: Sequence[str]
    services: Sequence[Service]
    tasks: Sequence[Task]


def find_source(
    view: View, rights: Rights, name: str, found: Inventories, named: Node | None
) -> tuple[Node, VolumeFacts]:
    """Return a local volume with its node. Of several, the only one that services use is meant."""
    known = [
        (node, facts)
        for node in sorted(view.nodes, key=lambda node: node.name)
        for facts in found.get(node.id, ())
        if facts.name == name and rights.knows("volume", facts.collection)
        if named is None or named.id == node.id
    ]
    if not known:
        where = "any node that responds" if named is None else f"node {named.name}"
        message = f"no such volume on {where}: {quoted(name)}"
        asked = [named] if named else [node for node in view.nodes if rights.may_schedule(node)]
        if silent := sorted(node.name for node in asked if node.id not in found):
            message += f"; node {silent[0]} does not respond"
        if holders := _list_silent_holders(view, rights, name, found, is_used=False):
            message += f"; it is on {holders[0]}: if that is lost, run swarm volume restore"
        raise NotFoundError("volume", name, message)
    used = [(node, facts) for node, facts in known if list_slots(view, node.id, facts)]
    others = [] if named else _list_silent_holders(view, rights, name, found, is_used=bool(used))
    if len(used or known) + len(others) > 1:
        nodes = ", ".join((*(node.name for node, _ in used or known), *others))
        raise InvalidError(f"the name {name} belongs to volumes on {nodes}: choose with --from")
    return (used or known)[0]


def _list_silent_holders(
    view: View, rights: Rights, name: str, found: Inventories, *, is_used: bool
) -> list[str]:
    """Name the nodes that have not responded, and whose volume may be the one that is meant."""
    return [
        f"{node.name} (which does not respond)"
        for row in list_named(view, name)
        if (node := view.nodes.get(row.node_id)) is not None and node.id not in found
        if rights.knows("volume", row.collection) and row.content is not VolumeContent.MISSING
        if not is_used or list_volume_users(view, row)
    ]


def list_slots(view: View, node_id: NodeID, facts: VolumeFacts) -> set[tuple[ServiceID, int]]:
    """Return the services and slots that have a volume of a node, stopped ones too."""
    users = list_current_users(view, node_id, facts.name, facts.users)
    return {(u.service_id, u.slot) for u in (*users, *list_bound_users(view, node_id, facts.name))}


def _list_services(view: View, slots: set[tuple[ServiceID, int]]) -> list[Service]:
    return list(filter(None, map(view.services.get, sorted({key for key, _ in slots}))))


def _link_volumes(
    view: View, node_id: NodeID, first: VolumeFacts, volumes: Sequence[VolumeFacts]
) -> tuple[list[VolumeFacts], set[tuple[ServiceID, int]]]:
    """Return the local volumes that have to move with one, and the slots that use them."""
    linked, slots = [first], list_slots(view, node_id, first)
    rest = [v for v in volumes if v != first and find_volume(view, v.name) is None]
    while more := [
        facts
        for facts in rest
        if {key for key, _ in list_slots(view, node_id, facts)} & {key for key, _ in slots}
    ]:
        rest = [facts for facts in rest if facts not in more]
        linked += (facts for facts in more if not facts.obstacle)
        slots = slots.union(*(list_slots(view, node_id, facts) for facts in more))
    return linked, slots


def find_evacuee(view: View, node: Node, volumes: Sequence[VolumeFacts]) -> VolumeFacts | None:
    """Return a local volume that keeps a task on a node and can be migrated; None if none does."""
    for facts in volumes:
        services = _list_services(view, list_slots(view, node.id, facts))
        is_movable = not facts.obstacle and find_volume(view, facts.name) is None
        if is_movable and services and not any(is_global(s.spec.mode) for s in services):
            return facts
    return None


def _refuse_busy(view: View, node_id: NodeID, names: Sequence[str]) -> None:
    for operation in view.table(VolumeOperation):
        is_open = operation.state == RUNNING or not operation.is_tidy
        is_there = node_id in {operation.source, operation.destination}
        if is_open and is_there and (shared := set(names) & set(operation.names)):
            raise ConflictError(f"an earlier operation on volume {min(shared)} has not ended yet")


def request_migration(  # noqa: PLR0917 -- all that the plan depends on
    tx: Transaction,
    rights: Rights,
    source: tuple[Node, VolumeFacts],
    destination: Node | None,
    found: Inventories,
    operation_id: str,
) -> VolumeOperation:
    """Begin to migrate a volume and the others of its services; by default to any node."""
    node, first = source
    rights.require("volume.migrate", first.collection, f"volume {first.name}")
    if first.obstacle:
        raise PreconditionError(f"volume {first.name} cannot be migrated: {first.obstacle}")
    if destination is not None and destination.id == node.id:
        message = f"it is on {node.name} already"
        return VolumeOperation(
            id="", kind=MIGRATE, names=(first.name,), state=DONE, message=message
        )
    volumes, slots = _link_volumes(tx, node.id, first, found[node.id])
    for facts in volumes:
        rights.require("volume.migrate", facts.collection, "a volume of the same service")
    services, names = _list_services(tx, slots), [facts.name for facts in volumes]
    for service in (service for service in services if is_global(service.spec.mode)):
        raise PreconditionError(f"the task of the global service {service.spec.name} cannot move")
    requests.require_restartable(tx, services)
    tasks = [task for task in list_needed(tx, services) if (task.service_id, task.slot) in slots]
    cargo = _Cargo(names, services, tasks)
    destination = destination or _choose_destination(tx, rights, cargo, found)
    requests.require_destination(tx, rights, destination)
    if obstacle := _find_obstacle(tx, cargo, destination, found):
        raise PreconditionError(f"node {destination.name} {obstacle}")
    for node_id in (node.id, destination.id):
        _refuse_busy(tx, node_id, names)
    operation = VolumeOperation(
        id=operation_id,
        kind=MIGRATE,
        names=tuple(names),
        collection=first.collection,
        collections={facts.name: facts.collection for facts in volumes},
        source=node.id,
        destination=destination.id,
        users=tuple(VolumeUser(key, slot) for key, slot in sorted(slots)),
        is_tidy=False,
        message=f"checking that {destination.name} can run the tasks",
    )
    return begin_migration(tx, operation)


def begin_migration(tx: Transaction, operation: VolumeOperation) -> VolumeOperation:
    """Store a planned migration, whose tasks stop once the destination has checked them."""
    unchecked = list_unchecked(tx, _list_moving(tx, operation))
    operation = tx.create(replace(operation, unchecked=unchecked))
    return operation if unchecked else stop_users(tx, operation)


def _list_moving(view: View, operation: VolumeOperation) -> list[Task]:
    services = _list_services(view, {(user.service_id, user.slot) for user in operation.users})
    return [task for task in list_running(view, services) if task.node_id == operation.source]


def stop_users(tx: Transaction, operation: VolumeOperation) -> VolumeOperation:
    """Record the tasks that a checked migration stops, or end it if they no longer fit."""
    tasks, node = _list_moving(tx, operation), tx.nodes.get(operation.destination)
    if reason := "was removed" if node is None else find_misfit(tx, tasks, node):
        return refuse_migration(
            tx, operation, f"node {name_node(tx, operation.destination)} {reason}"
        )
    interruption = begin_interruption(tasks)
    return tx.update(replace(operation, interruption=interruption, message="stopping the tasks"))


def refuse_migration(tx: Transaction, operation: VolumeOperation, reason: str) -> VolumeOperation:
    """End a migration that has stopped and copied nothing."""
    message = f"{reason}; it stays on {name_node(tx, operation.source)}"
    return tx.update(replace(operation, state=FAILED, is_tidy=True, message=message))


def _find_obstacle(view: View, cargo: _Cargo, node: Node, found: Inventories) -> str:
    if not eligible(TaskSpec(), [node]):
        return "is not active"
    for service in cargo.services:
        if not all(eligible(template, [node]) for template in list_templates(view, service)):
            return f"does not meet the constraints of service {service.spec.name}"
    if node.id not in found:
        return "does not respond"
    taken = [facts.name for facts in found[node.id] if facts.name in cargo.names]
    if not taken:
        return find_misfit(view, cargo.tasks, node)
    return (
        f"has a volume named {taken[0]} already: move that one away with swarm volume migrate "
        f"--from {node.name}, or keep it with swarm volume backup --node {node.name} and remove it"
    )


def _choose_destination(view: View, rights: Rights, cargo: _Cargo, found: Inventories) -> Node:
    fitting = [
        node
        for node in view.nodes
        if rights.may_schedule(node)
        if not _find_obstacle(view, cargo, node, found)
    ]
    if not fitting:
        raise PreconditionError(
            f"no other node can take volume {cargo.names[0]}: it has to be active, meet the "
            "constraints of its services, have room for them, and have no volume of this name"
        )
    failed_at = {
        operation.source if operation.undoes else operation.destination: operation.created_at
        for operation in sorted(view.table(VolumeOperation), key=lambda row: row.created_at)
        if cargo.names[0] in operation.names and (operation.undoes or operation.state == FAILED)
    }
    return min(fitting, key=lambda n: (failed_at.get(n.id, 0.0), len(found[n.id]), n.id))


def name_suffix(operation: VolumeOperation) -> str:
    """Return what the names of the volumes that stay on the source end with."""
    return f"{MOVED}{format_stamp(operation.created_at)}-{operation.id[:4]}"


def end_migration(tx: Transaction, operation_id: str, error: str) -> None:
    """Lead the tasks to the verified copies, or after an error back to the source."""
    operation = tx.table(VolumeOperation).get(operation_id)
    if operation is None or operation.state != RUNNING:
        return
    source, destination = name_node(tx, operation.source), name_node(tx, operation.destination)
    if error or operation.destination not in tx.nodes:
        message = f"{error or 'the destination was removed'}; it stays on {source}"
        tx.update(replace(operation, state=FAILED, message=message))
        return
    tx.allow_parts()
    for name in operation.names:
        old = get_volume(tx, operation.source, name, operation.collections.get(name, "/"))
        new = get_volume(tx, operation.destination, name, old.collection)
        record_content(tx, new, old.volume_created_at, f"moved from {source}")
        move_homes(tx, name, operation.users, operation.source, operation.destination)
        move_backup_set(tx, name, None, operation.source, operation.destination)
    kept = ", ".join(name + name_suffix(operation) for name in operation.names)
    message = f"moved to {destination}; {source} keeps the former data as {kept}"
    tx.update(replace(operation, state=DONE, message=message))


def request_conversion(
    tx: Transaction,
    rights: Rights,
    source: tuple[Node, VolumeFacts],
    change: VolumeChange,
    operation_id: str,
) -> VolumeOperation:
    """Begin to turn a local volume into a replicated one on the same node."""
    node, facts = source
    for action in ("volume.update", "volume.create"):
        rights.require(action, facts.collection, f"volume {facts.name}")
    if facts.obstacle:
        raise PreconditionError(f"volume {facts.name} cannot be converted: {facts.obstacle}")
    if facts.replica_obstacle:
        raise PreconditionError(
            f"volume {facts.name} cannot be converted on node {node.name}: {facts.replica_obstacle}"
        )
    _refuse_busy(tx, node.id, [facts.name])
    for service in _list_services(tx, list_slots(tx, node.id, facts)):
        fix_name(tx, service, get_volume(tx, node.id, facts.name))
    row, services = find_volume(tx, facts.name), list_users(tx, facts.name)
    for service in _list_services(tx, list_slots(tx, node.id, facts)) + services:
        _check_conversion(tx, service, node, facts.name)
    requests.require_restartable(tx, services)
    require_restart(tx, list_running(tx, services))
    if row is None:
        ownership = requests.describe_ownership(rights, facts.collection)
        settings = parse_settings(change.options)
        row = replicated_volumes.create_volume(
            tx, facts.name, settings, labels={}, ownership=ownership
        )
    elif (row.origin, row.owner, row.collection) == (VolumeOrigin(), node.id, facts.collection):
        replicated_volumes.change_settings(
            tx, row, settings := parse_settings(change.options, row.settings)
        )
        row = replace(row, settings=settings)
    else:
        raise ConflictError(f"volume {facts.name} is replicated already")
    row = replace(
        row,
        owner=node.id,
        origin=VolumeOrigin(former_name=replicated_volumes.name_converted(facts.name, tx.now)),
        labels={**facts.labels, **row.labels},
        volume_created_at=facts.created_at,
    )
    return filling.begin_fill(tx, row, operation_id)


def _check_conversion(view: View, service: Service, node: Node, name: str) -> None:
    mounts = [mount for mount in service.spec.task.container.mounts if mount.type == "volume"]
    for mount in [m for m in mounts if m.source == name] or mounts:
        replicated_volumes.check_service(service, mount)
    homes = {home for home in homes_of(view, service).values() if home in view.nodes}
    if others := sorted(homes - {node.id}):
        raise PreconditionError(
            f"service {service.spec.name} also has a volume of this name on "
            f"{name_node(view, others[0])}, and all its tasks would get this one"
        )
