"""The forms in which clusters below `VOLUMES_LEVEL` remember where data is. Pure.

From that level on, bindings are the only record. Before it, a task passes its `home` on to the
next, a service keeps the `homes` of its removed slots, and the cluster the `LeftData` of removed
services. No other module knows these. It serves a cluster that is not upgraded yet, the upgrade
itself, and rows in which an earlier release has left homes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import accumulate

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volume_homes import follow_constraints, homing_for, is_bound, rank_use
from manager.store.volumes import rows
from proto.ids import NodeID, TaskID
from proto.levels import HOMING_LEVEL, LEFT_DATA_LEVEL, VOLUMES_LEVEL
from proto.objects import (
    Homing,
    LeftData,
    LocalVolume,
    Node,
    Service,
    ServiceSpec,
    Task,
    VolumeBinding,
    is_global,
)
from scheduler import volumes_on_nodes

HOMES_MAX = 1000
"""For how many removed slots a service, and for how many of removed services a cluster, remembers
where their data is."""
SERVICES_MAX = 200
"""Of how many removed services it does so."""
VOLUMES_MAX = 4
"""By how many of its volumes a service is recognised."""

# No directory has a longer name. With the limits above, the cluster's row stays small enough.
_NAME_CHARACTERS_MAX = 255


def nodes_with_data(
    spec: ServiceSpec, tasks: Iterable[Task], specs: Mapping[int, ServiceSpec]
) -> dict[int, NodeID]:
    """Return the node on which each slot had the volumes of `spec` last, as its tasks tell.

    A slot that had only other volumes keeps their node, because a rollback needs them again.
    """
    wanted = volumes_on_nodes(spec.task)
    last: dict[int, tuple[bool, tuple[float, float], NodeID]] = {}
    for task in tasks:
        used_at = task.status.running_at
        node_id = task.node_id if used_at else task.home
        if not node_id:
            continue
        template = specs[task.spec_version].task
        is_wanted = not wanted.isdisjoint(volumes_on_nodes(template))
        if is_wanted or is_bound(template):
            found = (is_wanted, rank_use(task), node_id)
            last[task.slot] = max(last.get(task.slot, found), found)
    return {slot: node_id for slot, (_, _, node_id) in last.items()}


class Homes:
    """Where the slots of one service have their data, by its tasks and its row."""

    def __init__(
        self, service: Service, tasks: Collection[Task], specs: Mapping[int, ServiceSpec]
    ) -> None:
        """Read nothing yet."""
        self._service, self._tasks, self._specs = service, tasks, specs

    @cached_property
    def _of_tasks(self) -> dict[int, NodeID]:
        return nodes_with_data(self._service.spec, self._tasks, self._specs)

    def list_all(self) -> dict[int, NodeID]:
        """Return the node of each slot, also of removed ones."""
        return {**self._service.homes, **self._of_tasks}

    def find(self, slot: int) -> NodeID | None:
        """Return the node for a slot's next task, if the service has volumes."""
        if not volumes_on_nodes(self._service.spec.task):
            return None
        return self._of_tasks.get(slot) or self._service.homes.get(slot)

    def record(
        self, removed: Sequence[int], find_node: Callable[[NodeID], Node | None], level: int
    ) -> Service:
        """Return the service with the homes of slots that were removed or have lost their volumes.

        The history may forget their tasks, and they may come back.
        """
        service = self._service
        if volumes_on_nodes(service.spec.task):
            if level >= HOMING_LEVEL and (homing := self._follow(find_node)) != service.homing:
                service = replace(service, homing=homing)
            added = {slot: self._of_tasks[slot] for slot in removed if slot in self._of_tasks}
        else:
            was_bound = any(is_bound(spec.task) for spec in self._specs.values())
            added = self._of_tasks if was_bound else {}
        homes = {**service.homes, **added}
        is_new = homes != service.homes and len(homes) <= HOMES_MAX
        return replace(service, homes=homes) if is_new else service

    def _follow(self, find_node: Callable[[NodeID], Node | None]) -> Homing:
        """Return the homes that the service's present constraints release."""
        spec, homing = self._service.spec, self._service.homing
        if homing is None:
            # The constraints of the task that ran last have not asked for a move.
            last = max(self._tasks, key=lambda t: (t.status.running_at, t.id), default=None)
            has_run = last is not None and bool(last.status.running_at)
            homing = homing_for((self._specs[last.spec_version] if last and has_run else spec).task)
        return follow_constraints(homing, spec.task, lambda: self.list_all().values(), find_node)


def read_homes(view: View, service: Service) -> dict[int, NodeID]:
    """Return the node with the data of each slot of a service, also of removed slots."""
    versions = view.spec_versions.find("service_id", service.id)
    specs = {row.spec_version: row.spec for row in versions}
    return Homes(service, list(view.tasks.find("service_id", service.id)), specs).list_all()


def list_unbound_homes(
    view: View, service: Service, tasks: Sequence[Task], *, has_waiting: bool
) -> dict[int, NodeID]:
    """Return the homes that stand for bindings; of a slot's tasks, the last one counts.

    From `VOLUMES_LEVEL` on, the home of a task that has not run is only the scheduler's last
    answer, and counts only with `has_waiting`, if the cluster knows no volume of its names.
    """
    homes = dict(service.homes)
    if has_waiting or view.feature_level < VOLUMES_LEVEL:
        homes |= {t.slot: t.home for t in tasks if t.home and not _has_rows(view, service, t.slot)}
    return homes


def _has_rows(view: View, service: Service, slot: int) -> bool:
    sources = rows.list_sources(view, service.spec.task)
    names = (rows.expand_for_slot(source, service.spec, service.id, slot) for source in sources)
    return any(view.table(LocalVolume).count("name", name) for name in names)


def forget_homes(service: Service) -> Service:
    """Return a service whose bindings say where its data is; the same one if it has no homes."""
    return replace(service, homes={}) if service.homes else service


def move_slots(service: Service, slots: Iterable[int], destination: NodeID) -> Service:
    """Return a service of which some slots have another home."""
    return replace(service, homes={**service.homes, **dict.fromkeys(slots, destination)})


def store_left_data(tx: Transaction, service: Service) -> None:
    """Store the homes of a service that is being removed."""
    spec, cluster = service.spec, tx.cluster
    names = (name for name in volumes_on_nodes(spec.task) if len(name) <= _NAME_CHARACTERS_MAX)
    volumes = tuple(sorted(names))[:VOLUMES_MAX]
    if cluster is None or cluster.feature_level < LEFT_DATA_LEVEL:
        return
    if not volumes or is_global(spec.mode):
        return
    homes = read_homes(tx, service)
    if not 0 < len(homes) <= HOMES_MAX:
        return
    new = LeftData(name=spec.name, service_id=service.id, volumes=volumes, homes=homes)
    if cluster.feature_level >= HOMING_LEVEL:
        new = replace(new, constraints=homing_for(spec.task).constraints)
    known = (new, *(left for left in cluster.left_data if left.name != spec.name))
    totals = accumulate(len(left.homes) for left in known)
    kept = tuple(left for left, total in zip(known, totals, strict=True) if total <= HOMES_MAX)
    tx.update(replace(cluster, left_data=kept[:SERVICES_MAX]))


def find_left_data(view: View, spec: ServiceSpec) -> LeftData | None:
    """Return what a removed service with the same name and one of the same volumes has left."""
    volumes = volumes_on_nodes(spec.task)
    known = () if view.cluster is None else view.cluster.left_data
    found = (old for old in known if old.name == spec.name and not volumes.isdisjoint(old.volumes))
    return next(found, None)


def inherit_homes(view: View, service: Service) -> Service:
    """Return a new service with the homes of the removed one that it succeeds."""
    if (left := find_left_data(view, service.spec)) is None:
        return service
    homing = Homing(constraints=left.constraints) if view.feature_level >= HOMING_LEVEL else None
    return replace(service, homes=left.homes, homing=homing)


def list_left_nodes(view: View, name: str) -> set[NodeID]:
    """Return the nodes on which removed services have left a volume."""
    left = (old for old in view.require_cluster().left_data if name in old.volumes)
    return {node_id for old in left for node_id in old.homes.values()}


def move_left_data(tx: Transaction, name: str, source: NodeID, destination: NodeID) -> None:
    """Give the removed services that had a volume its copy on another node."""
    cluster = tx.require_cluster()
    left = tuple(
        replace(old, homes={s: destination if n == source else n for s, n in old.homes.items()})
        if name in old.volumes
        else old
        for old in cluster.left_data
    )
    tx.update(replace(cluster, left_data=left))


def convert_left_data(tx: Transaction, before: View) -> Iterator[LocalVolume]:
    """Forget what removed services have left, and yield its volumes with their bindings.

    The caller stores each row before it asks for the next. Only the order of the removals is
    known; it stands for the time until nodes report one.
    """
    for order, left in enumerate(reversed(before.require_cluster().left_data), 1):
        for slot, node_id in sorted(left.homes.items()):
            for source in left.volumes:
                if (row := _bind_left(tx, left, slot, node_id, source)) is not None:
                    yield replace(row, used_at=float(order))
    tx.update(replace(tx.require_cluster(), left_data=()))


def _bind_left(
    view: View, left: LeftData, slot: int, node_id: NodeID, source: str
) -> LocalVolume | None:
    task = Task(TaskID(left.service_id), service_id=left.service_id, slot=slot, node_id=node_id)
    if not (name := rows.expand_for_task(view, source, ServiceSpec(name=left.name), task)):
        return None
    row = rows.get_volume(view, node_id, name)
    others = [b for b in row.bindings if b.service_id != left.service_id]
    binding = VolumeBinding(
        service_id=left.service_id,
        service_name=left.name,
        collection="",
        slots=(*(s for b in row.bindings if b not in others for s in b.slots), slot),
        template=source if rows.is_template(source) else "",
        constraints=left.constraints,
    )
    return replace(row, bindings=(*others, binding))
