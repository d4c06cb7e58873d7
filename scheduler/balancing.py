"""Finds the task whose move to another node makes a cluster more even. Pure.

What is even is not decided here: a move is one that the ranking of `place` would prefer strictly,
if the task were placed anew. Two nodes that only differ in their IDs are equal. So each move brings
the tasks closer to where the scheduler wants them, and after the last one no other follows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from proto.ids import NodeID
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import Mount, Node, ServiceSpec, Task, TaskSpec, is_global, is_job
from proto.services.choices import is_packed
from scheduler.filters import Candidate, TaskGroup, names_replicated_driver
from scheduler.fleet import Fleet
from scheduler.place import groups_of
from scheduler.usage import Usage

_Groups = tuple[str, ...]
_NODE_FILESYSTEMS = frozenset({"", "none", "bind"})


class Move(msgspec.Struct, frozen=True):
    """A task, and the node on which another is to take its place."""

    task: Task
    node_id: NodeID


_NO_LABELS: Mapping[str, str] = {}


def binding_of(spec: ServiceSpec, cluster_labels: Mapping[str, str] = _NO_LABELS) -> str:
    """Return why the tasks of a service stay on their nodes; "" if they may move.

    The labels of the cluster have defaults for its services.
    """
    if is_global(spec.mode):
        return "it is a global service"
    if is_job(spec.mode):
        return "it is a job, whose tasks run to completion"
    if is_packed(spec.labels, cluster_labels):
        return "it uses the binpack placement strategy"
    if any(has_fixed_address(one.driver_options) for one in spec.task.networks):
        return "its tasks have fixed addresses, which a replacement cannot use at the same time"
    for mount in spec.task.container.mounts:
        if _is_on_one_node(mount) and not mount.is_unwritten:
            return f"the data of its volume {mount.source} is local to the nodes of its tasks"
    is_replicated = names_replicated_driver(spec.task)
    return "its tasks run on the owner of their replicated volume" if is_replicated else ""


def volumes_on_nodes(spec: TaskSpec) -> frozenset[str]:
    """Return the volumes whose data stays on a task's node, where the next one needs it."""
    return frozenset(one.source for one in spec.container.mounts if _is_on_one_node(one))


def _is_on_one_node(mount: Mount) -> bool:
    """Tell whether a volume with a name keeps its data on the node, and not on a server."""
    driver = mount.volume_driver
    is_local = driver.name in {"", "local"}
    kind = driver.options.get("type", "")
    return mount.type == "volume" and bool(mount.source) and is_local and kind in _NODE_FILESYSTEMS


def next_move(group: TaskGroup, fleet: Fleet, usage: Usage, tasks: Iterable[Task]) -> Move | None:
    """Return the move that evens out the tasks of a service most; None if none does.

    Call it within `usage.trial()`. For several moves in a row, apply each to the usage (`moved`)
    before the next call.

    Args:
        group: the service, without tasks that wait.
        fleet: all nodes of the cluster.
        usage: what all tasks take of the nodes.
        tasks: those tasks of the service that may move.
    """
    last = _last_of_each_node(tasks)
    if not last:
        return None
    able = list(_concerned(group, fleet, usage))
    groups: dict[NodeID, _Groups] = {}
    counts: Counter[_Groups] = Counter()
    if group.spec.placement.spread_preferences:
        groups = {one.node.id: groups_of(group.spec, one.node) for one in able}
        for one in able:
            for prefix in _prefixes(groups[one.node.id]):
                counts[prefix] += one.service_tasks
    # Within a group only the node with the lowest rank can be the best one to take a task from.
    sources: dict[_Groups, Candidate] = {}
    for one in able:
        if one.node.id in last:
            key = groups.get(one.node.id, ())
            if key not in sources or one.rank() > sources[key].rank():
                sources[key] = one
    targets = [one for one in able if one.refuses(group) is None]
    found: list[tuple[Any, Move]] = []
    for key, source in sorted(sources.items()):
        task = last[source.node.id]
        own = dict.fromkeys(_prefixes(key), 1)
        standing = _standing(_without(source.node, task, usage, group), key, counts, own)
        best = min(
            (
                (_standing(one, groups.get(one.node.id, ()), counts, own), one.node.id)
                for one in targets
                if one is not source
            ),
            default=None,
        )
        if best is not None and best[0] < standing:
            found.append((standing, Move(task, best[1])))
    return max(found, key=lambda one: one[0])[1] if found else None


def _concerned(group: TaskGroup, fleet: Fleet, usage: Usage) -> Iterator[Candidate]:
    """Yield the nodes that a move of a task can lead from or to.

    If the tasks are spread over single nodes, these are the nodes with tasks of the service, and
    the emptiest of the others. So a plan for a thousand services does not rank all nodes for each.
    """
    suitable = fleet.suitable(group.spec).nodes
    if group.spec.placement.spread_preferences:
        yield from (Candidate(node, usage, group) for node in suitable.values())
        return
    known = usage.of_service(group.service_id)
    yield from (Candidate(suitable[one], usage, group) for one in known if one in suitable)
    for _, node_id in usage.emptiest_first(fleet.ids):
        if node_id in suitable and node_id not in known:
            one = Candidate(suitable[node_id], usage, group)
            if one.refuses(group) is None:
                yield one
                return


def moved(move: Move) -> Task:
    """Return a task as it would be on its new node, for counting."""
    return msgspec.structs.replace(move.task, node_id=move.node_id)


def _last_of_each_node(tasks: Iterable[Task]) -> dict[NodeID, Task]:
    last: dict[NodeID, Task] = {}
    for task in tasks:
        other = last.get(task.node_id)
        if other is None or (task.slot, task.id) > (other.slot, other.id):
            last[task.node_id] = task
    return last


def _without(node: Node, task: Task, usage: Usage, group: TaskGroup) -> Candidate:
    """Return a node as if it did not have a task."""
    usage.apply(task, None)
    candidate = Candidate(node, usage, group)
    usage.apply(None, task)
    return candidate


def _prefixes(groups: _Groups) -> list[_Groups]:
    return [groups[:level] for level in range(1, len(groups) + 1)]


def _standing(
    one: Candidate, groups: _Groups, counts: Counter[_Groups], leaving: dict[_Groups, int]
) -> tuple[Any, ...]:
    """Return what orders the nodes while one task is `leaving` its groups; the ID is left out."""
    if not groups:
        return one.rank()[:-1]
    first, *rest = one.rank()[:-1]
    totals = (counts[prefix] - leaving.get(prefix, 0) for prefix in _prefixes(groups))
    return (first, *totals, *rest)
