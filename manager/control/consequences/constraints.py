"""Decides what new constraints do to a service's local volumes. Pure.

In this order: a volume of the same name on the new node is used, the volume moves along, or the
data is left behind, which is a harm.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.consequences.change import Change
from manager.control.consequences.mounts import NO_DATA
from manager.store import Transaction, View
from manager.store.volumes import following, rows
from manager.store.volumes.affinity import follow_constraints, homing_for, is_excluded
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.replicated.rows import is_up, list_data_names, list_local_names
from manager.store.volumes.resolve import ServiceVolumes, name_usable_node
from proto.ids import NodeID, ServiceID
from proto.monitoring.checks import some_of
from proto.objects import Homing, LocalVolume, Service, VolumeContent, is_global, ownership_of
from proto.services.consequences import Consequence, Grade, Harm
from proto.states import TaskState
from scheduler import suits, volumes_on_nodes


class HomesPlan(NamedTuple):
    """What becomes of the volumes of one service; `homing` is None if nothing has to be stored."""

    service_id: ServiceID
    homing: Homing | None = None
    consequences: tuple[Consequence, ...] = ()
    notes: tuple[str, ...] = ()

    def store(self, tx: Transaction) -> None:
        """Record which nodes are given up, and whether the volumes of the others follow."""
        if self.homing is not None and (service := tx.services.get(self.service_id)) is not None:
            tx.update(replace(service, homing=self.homing))


def plan_homes(change: Change, old: Service | None, new: Service) -> HomesPlan:
    """Plan for a changed service. What can move does, also if a loss is accepted."""
    before, task, name = change.before, new.spec.task, new.spec.name
    if not list_local_names(before, task) or is_global(new.spec.mode):
        return HomesPlan(new.id)
    cargos = following.list_cargos(before, new)
    homing, left = _find_left(before, old, new, cargos)
    if not left:
        return HomesPlan(new.id)
    found, notes, released = [], [], set(homing.released)
    arrivals: dict[str, set[NodeID]] = {}
    for source in left:
        volumes = cargos[source].volumes
        filled = [row for row in volumes if _may_have_data(before, new, row)]
        names, place = some_of([row.name for row in filled]), name_usable_node(before, task, source)
        opening = f"service {name}: the new constraints exclude node {place}"
        released.add(source)
        if not filled:
            continue
        if _has_namesakes(change.after, new, cargos[source], filled):
            text = f"{opening}, where volume {names} stays; tasks get that of their new node"
            found.append(_leave(text, name, Grade.QUESTION))
            continue
        taken = set[NodeID]().union(*(arrivals.get(row.name, ()) for row in volumes))
        move = following.plan_move(change.after, new, cargos[source], taken)
        obstacle = _find_obstacle(change, new, cargos[source]) or move.obstacle
        if obstacle:
            text = (
                f"{opening}, where the data of volume {names} stays, so tasks start elsewhere with "
                f"an empty volume; it cannot move along, since {obstacle}"
            )
            found.append(_leave(text, name, Grade.REFUSAL))
        else:
            released.remove(source)
            for row in volumes:
                arrivals.setdefault(row.name, set()).add(move.destination)
            notes.append(
                f"service {name}: volume {names} moves along from node {place} to "
                f"{name_usable_node(before, task, move.destination)}; its tasks stop for the copy"
            )
    stored = Homing(homing.constraints, tuple(sorted(released)), moves_along=bool(notes))
    return HomesPlan(new.id, stored, tuple(found), tuple(notes))


def _leave(text: str, service: str, grade: Grade) -> Consequence:
    return Consequence(Harm.LEAVE_DATA, grade, text, service)


def _find_left(
    view: View, old: Service | None, new: Service, cargos: dict[NodeID, following.Cargo]
) -> tuple[Homing, list[NodeID]]:
    """Return the service's next record, and the nodes with volumes that this change excludes."""
    task, known = new.spec.task, new.homing
    # Constraints that were added while the service had no volume take effect on its data now.
    if old is not None and (known is None or volumes_on_nodes(old.spec.task)):
        known = homing_for(old.spec.task)
    if known is None:
        return Homing(), []
    known = Homing(constraints=known.constraints)
    homing = follow_constraints(known, task, lambda: cargos, view.nodes.get)
    former = Homing() if old is None else ServiceVolumes(view, old).homing
    nodes = [node for node in view.nodes if is_excluded(task, node)]
    left = set(homing.released)
    if former.moves_along and homing.constraints != known.constraints:
        left.update(node.id for node in nodes if node.id in cargos)  # They have not moved yet.
    earlier = {node.id for node in nodes if node.id in former.released}
    # Those of removed replicas and mounts are given up, as nothing would be moved for them.
    idle = {*ServiceVolumes(view, replace(new, homing=known)).homing.released} - cargos.keys()
    return replace(homing, released=tuple(sorted(earlier | idle))), sorted(left - earlier)


def _may_have_data(view: View, service: Service, row: LocalVolume) -> bool:
    """A silent node may have written since its last report. `stay=false` marks a cache."""
    sources = list_data_names(view, service.spec.task)
    is_kept = row.name in sources or any(b.template in sources for b in row.bindings)
    is_silent = row.content is VolumeContent.EMPTY and not is_up(view, row.node_id)
    return is_kept and (row.content not in NO_DATA or is_silent or is_awaited(view, row))


def _has_namesakes(
    view: View, service: Service, cargo: following.Cargo, filled: Sequence[LocalVolume]
) -> bool:
    """Tell whether the tasks get filled volumes of these names, wherever they start."""
    fitting = {node.id for node in view.nodes if suits(service.spec.task, node)}
    volumes = ServiceVolumes(view, service)
    chosen = {volumes.resolve(slot).node_id for slot in cargo.slots} & fitting
    found = [rows.get_volume(view, node, row.name) for node in chosen or fitting for row in filled]
    ownership = ownership_of(service.spec.task)
    return bool(found) and all(
        row.version and row.content not in NO_DATA and rows.belongs_to(row, ownership)
        for row in found
    )


def _find_obstacle(change: Change, service: Service, cargo: following.Cargo) -> str:
    """Return why this request may not move some volumes; "" if it may."""
    rights = rights_in(change.after)
    if not all(rights.allows("volume.migrate", row.collection) for row in cargo.volumes):
        return f"{rights.name} lacks the permission volume.migrate"
    present = following.list_cargos(change.after, service).get(cargo.node_id)
    if present is None or len(present.volumes) < len(cargo.volumes):
        return "the new node has only some of its volumes"
    return ""


def find_renamed_away(change: Change) -> Iterator[Consequence]:
    """Yield the data of removed services that their successors' constraints keep them from."""
    after, removed = change.after, (old for old, new in change.pairs if old and new is None)
    left = {
        row.id: row
        for old in removed
        for cargo in following.list_cargos(change.before, old).values()
        for row in cargo.volumes
        if _may_have_data(change.before, old, row)
    }
    for row in left.values():
        node = after.nodes.get(row.node_id)
        heirs = [
            new
            for old, new in change.list_changed()
            if old is None and row.name in list_local_names(after, new.spec.task)
            if not is_global(new.spec.mode)
        ]
        for new in heirs if node and all(is_excluded(h.spec.task, node) for h in heirs) else ():
            cargo = following.Cargo(row.node_id, (row,), tuple(ServiceVolumes(after, new).slots))
            if not _has_namesakes(after, new, cargo, [row]):
                text = (
                    f"service {new.spec.name}: its constraints exclude node "
                    f"{name_usable_node(after, new.spec.task, row.node_id)}, so it starts without "
                    f"the data of volume {row.name}: deploy the new name first, and then the "
                    "new constraints"
                )
                yield _leave(text, new.spec.name, Grade.REFUSAL)


def find_stopped_tasks(change: Change) -> Iterator[Consequence]:
    """Yield the global services whose tasks with data stop for good; those of others serve on."""
    view = change.before
    for old, new in change.list_updated():
        if not is_global(new.spec.mode) or old.spec.task.placement == new.spec.task.placement:
            continue
        tasks = view.tasks.find("service_id", old.id)
        running = {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
        nodes = [
            name_usable_node(view, old.spec.task, node.id)
            for cargo in following.list_cargos(view, old).values()
            if (node := view.nodes.get(cargo.node_id)) and node.id in running
            if not suits(new.spec.task, node)
            if any(_may_have_data(view, old, row) for row in cargo.volumes)
        ]
        if nodes:
            text = f"service {new.spec.name}: its tasks with data stop on {some_of(sorted(nodes))}"
            yield Consequence(Harm.STOP_TASKS, Grade.QUESTION, text, new.spec.name)
