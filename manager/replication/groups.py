"""Volumes that services link, which therefore have one owner; and the nodes that fit them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from manager.replication.observations import Observations
from manager.store import View
from manager.store.interruptions.successors import (
    find_misfit,
    list_expected,
    list_needed,
    list_templates,
)
from manager.store.volumes.locations import homes_of
from manager.store.volumes.replicated.groups import find_linked
from manager.store.volumes.replicated.rows import (
    list_data_names,
)
from proto.ids import NodeID
from proto.objects import Node, ReplicatedVolume, Service, Task, TaskSpec
from proto.objects.replication import NO_NODE
from scheduler import eligible
from scheduler.place import suits


class Group(NamedTuple):
    """Volumes, the oldest first, with the services that mount them, except finished jobs."""

    ids: tuple[str, ...]
    services: tuple[Service, ...]

    def read_rows(self, view: View) -> list[ReplicatedVolume]:
        """Return the volumes as they are now."""
        return list(filter(None, map(view.table(ReplicatedVolume).get, self.ids)))

    def list_specs(self, view: View) -> list[TaskSpec]:
        """Return the templates that a node has to suit."""
        unused = (TaskSpec(ownership=row.ownership) for row in self.read_rows(view))
        return [
            spec for service in self.services for spec in list_templates(view, service)
        ] or list(unused)

    def list_tasks(self, view: View) -> list[Task]:
        """Return the running tasks of each service, or else one that waits or has failed."""
        return [task for service in self.services for task in list_expected(view, service)]

    def is_suited(self, view: View, node: Node) -> bool:
        """Tell whether the constraints and rights allow a node, whatever its state."""
        return all(suits(spec, node) for spec in self.list_specs(view))

    def list_eligible(self, view: View) -> list[NodeID]:
        """Return the nodes that could run all services now."""
        nodes = [n for n in view.nodes if not n.is_shutting_down]
        for spec in self.list_specs(view):
            fitting = set(eligible(spec, nodes))
            nodes = [node for node in nodes if node.id in fitting]
        return sorted(node.id for node in nodes)

    def find_misfit(self, view: View, node_id: NodeID) -> str:
        """Return why a node could not run its tasks now; "" if it could."""
        node = view.nodes.get(node_id)
        assert node is not None
        reason = find_misfit(view, list_needed(view, self.services), node)
        return reason and f"node {node.name} {reason}"

    def list_fitting(self, view: View) -> list[NodeID]:
        """Return the eligible nodes that also have room for its tasks."""
        return [key for key in self.list_eligible(view) if not self.find_misfit(view, key)]

    def find_anchor(self, view: View) -> NodeID:
        """Return the node with the local volumes of its services; "" if they have none."""
        bound = (s for s in self.services if list_data_names(view, s.spec.task))
        homes = (home for service in bound for home in homes_of(view, service).values())
        return min((home for home in homes if home in view.nodes), default=NO_NODE)

    def find_obstacle(self, view: View, owner: NodeID) -> str:
        """Return why its tasks would wait for a failed owner even after a promotion; or ""."""
        if self.find_anchor(view) == owner:
            return "its services also need local volumes on that node"
        if [node.id for node in view.nodes if self.is_suited(view, node)] == [owner]:
            return "no other node meets the constraints of its services"
        return ""


def find_group(view: View, first: ReplicatedVolume) -> Group:
    """Return the group of a volume."""
    rows, services = find_linked(view, first)
    return Group(tuple(row.id for row in rows), tuple(services))


def list_groups(view: View) -> Iterator[Group]:
    """Yield each group once."""
    seen: set[str] = set()
    for row in view.table(ReplicatedVolume):
        if row.id not in seen:
            group = find_group(view, row)
            seen.update(group.ids)
            yield group


def choose_node(
    view: View,
    group: Group,
    seen: Observations,
    rows: Sequence[ReplicatedVolume],
    among: Sequence[NodeID] | None = None,
) -> NodeID:
    """Return a node for new copies of some volumes; "" if none fits.

    It has other volumes of the group if possible, then room for the tasks, then the fewest
    bytes in copies.
    """
    free = [
        node_id
        for node_id in (group.list_eligible(view) if among is None else among)
        if not any(
            node_id in row.members or node_id in row.former or seen.is_refused(row, node_id)
            for row in rows
        )
    ]
    if not free:
        return NO_NODE
    shared = Counter(node_id for row in group.read_rows(view) for node_id in row.members)
    load: Counter[NodeID] = Counter()
    for row in view.table(ReplicatedVolume):
        load.update(dict.fromkeys(row.members, row.settings.size_bytes))
    refusals = {node_id for row in rows for node_id in seen.list_refusals(row)}
    full = {key for key in free if group.find_misfit(view, key)}
    return min(free, key=lambda key: (key in refusals, -shared[key], key in full, load[key], key))


def name_node(view: View, node_id: NodeID) -> str:
    """Return a node's hostname, or the ID of a removed one."""
    node = view.nodes.get(node_id)
    return node_id if node is None else node.name
