"""Which local volumes follow a service's constraints to another node, and to which. Pure.

The check of consequences decides that they do (`Homing.moves_along`), and a controller moves them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from manager.store.interruptions.successors import find_misfit, find_unrestartable, list_needed
from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.affinity import is_excluded
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.replicated.rows import is_up, list_migrations, list_mounted
from manager.store.volumes.resolve import ServiceVolumes, name_usable_node
from manager.store.volumes.slots import BoundVolume, list_implied
from proto.ids import NodeID
from proto.objects import LocalVolume, Node, Service, VolumeContent
from proto.objects.replication import NO_NODE
from scheduler import eligible


class Cargo(NamedTuple):
    """The volumes that the present slots of a service have on one node."""

    node_id: NodeID
    volumes: tuple[LocalVolume, ...]
    slots: tuple[int, ...]


class PlannedMove(NamedTuple):
    """Where a cargo can go, or else why it cannot move."""

    destination: NodeID = NO_NODE
    obstacle: str = ""


def list_cargos(view: View, service: Service) -> dict[NodeID, Cargo]:
    """Return the volumes that a spec mounts, by node; a stopped service has its last slots."""
    sources, found = rows.list_sources(view, service.spec.task), dict[NodeID, Cargo]()
    stored = (
        BoundVolume(slot, binding.template or row.name, row)
        for row, binding in rows.list_bindings(view, service)
        for slot in (() if row.target else rows.list_active_slots(view, row, binding))
    )
    for slot, source, row in (*stored, *list_implied(view, service, has_waiting=True)):
        is_there = row.content is not VolumeContent.MISSING or is_awaited(view, row)
        if is_there and row.node_id in view.nodes and source in sources:
            _, volumes, slots = found.get(row.node_id, Cargo(row.node_id, (), ()))
            volumes += () if row in volumes else (row,)
            found[row.node_id] = Cargo(row.node_id, volumes, tuple(sorted({*slots, slot})))
    return found


def list_due(volumes: ServiceVolumes) -> list[Cargo]:
    """Return the volumes that have yet to follow a service's constraints."""
    view, service = volumes.view, volumes.service
    if service.homing is None or not service.homing.moves_along:
        return []
    return [
        cargo
        for node_id, cargo in sorted(list_cargos(view, service).items())
        if (node := view.nodes.get(node_id)) and is_excluded(service.spec.task, node)
        if node_id not in volumes.homing.released
    ]


def plan_move(
    view: View, service: Service, cargo: Cargo, taken: Collection[NodeID] = ()
) -> PlannedMove:
    """Choose a node for some volumes of a service, other than those that are `taken`."""
    task, names = service.spec.task, {row.name for row in cargo.volumes}
    for operation in list_migrations(view):
        if operation.source == cargo.node_id and names.intersection(operation.names):
            return PlannedMove(operation.destination)
    if obstacle := _find_obstacle(view, service, cargo):
        return PlannedMove(obstacle=obstacle)
    nodes = filter(None, map(view.nodes.get, eligible(task, view.nodes)))
    table, owners = view.table(LocalVolume), {row.owner for row in list_mounted(view, task)}
    # A slot whose volumes are on two nodes has waited for this.
    others = list_cargos(view, service).values()
    owners.update(other.node_id for other in others if not set(other.slots).isdisjoint(cargo.slots))
    fitting = sorted(
        (node for node in nodes if node.id not in taken),
        key=lambda node: (
            node.id not in owners,
            node.is_unreachable,
            table.count("node_id", node.id),
            node.id,
        ),
    )
    reasons = []
    for node in fitting:
        if not (reason := _find_misfit(view, service, cargo, node)):
            return PlannedMove(node.id)
        reasons.append(f"node {name_usable_node(view, task, node.id)} {reason}")
    if taken and not reasons:
        return PlannedMove(obstacle="each node that meets them gets another volume of that name")
    return PlannedMove(obstacle=reasons[0] if reasons else "no available node meets them")


def _find_obstacle(view: View, service: Service, cargo: Cargo) -> str:
    source = view.nodes.get(cargo.node_id)
    if source is None or not is_up(view, source.id):
        return "its node is down"
    for row in cargo.volumes:
        if row.content is VolumeContent.MISSING:
            return "it is missing there: first end that wait, as swarm doctor says"
        for other in rows.list_volume_users(view, row):
            if other.spec.name != service.spec.name:
                who = f"service {other.spec.name}" if view.shows(other) else "another service"
                return (
                    f"{who} mounts it too: first give both a constraint that either node meets, "
                    "then run swarm volume migrate"
                )
    names = {row.name for row in cargo.volumes}
    if any(
        m.volume_driver.options for m in service.spec.task.container.mounts if m.source in names
    ):
        return "it has mount options"
    return find_unrestartable(view, [service])


def _find_misfit(view: View, service: Service, cargo: Cargo, node: Node) -> str:
    for name in sorted(row.name for row in cargo.volumes):
        row = rows.get_volume(view, node.id, name)
        if row.version and row.content is not VolumeContent.MISSING:
            kind = "an empty" if row.content is VolumeContent.EMPTY else "another"
            return f"has {kind} volume {name}: remove that one"
    tasks = [task for task in list_needed(view, [service]) if task.slot in cargo.slots]
    return find_misfit(view, tasks, node)
