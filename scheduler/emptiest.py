"""Chooses the next node for tasks that are spread over single nodes.

The order is that of `Candidate.rank`. But only the nodes that get tasks are looked at, and those
that have tasks of the service already; the others come sorted by their tasks from `Usage`. Nodes
with as many tasks of the service make a level. Those that take a task go on to the next level in
the same order, since all of them have one task more.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping

from proto.ids import NodeID
from proto.objects import Node
from scheduler.filters import Candidate, TaskGroup
from scheduler.usage import Usage

_Level = tuple[int, int]
"""How often a node has rejected such tasks, and how many tasks of the service it has."""


def emptiest(
    group: TaskGroup,
    suitable: Mapping[NodeID, Node],
    node_ids: tuple[NodeID, ...],
    usage: Usage,
    choose: Callable[[Candidate], bool],
) -> Iterator[Candidate]:
    """Yield the node for each further task, until none has room.

    Args:
        group: the tasks.
        suitable: the nodes that can take them as long as they have room.
        node_ids: all nodes.
        usage: what tasks take of the nodes; it may not change meanwhile.
        choose: gives the next task to a node; returns False if the node has no room.
    """
    counts, rejections = usage.of_service(group.service_id), group.rejections
    known = {**counts, **rejections} if rejections else counts
    # The nodes that begin at a later level are only looked at when that is reached.
    later: defaultdict[_Level, list[NodeID]] = defaultdict(list)
    for node_id in known:
        if node_id in suitable:
            later[rejections.get(node_id, 0), counts.get(node_id, 0)].append(node_id)
    levels: dict[_Level, list[Candidate]] = {}
    level: _Level = (0, 0)
    # A node that has rejected such tasks, or has one, is at a later level than these.
    nodes: Iterable[Candidate] = (
        Candidate(suitable[node_id], usage, group)
        for _, node_id in usage.emptiest_first(node_ids)
        if node_id in suitable and node_id not in known
    )
    while True:
        following = levels.setdefault((level[0], level[1] + 1), [])
        for one in nodes:
            if choose(one):
                following.append(one)
                yield one
        levels = {level: some for level, some in levels.items() if some}
        if not levels and not later:
            return
        level = min((*levels, *later))
        nodes = levels.pop(level, [])
        if level in later:
            ranked = sorted((usage.of(node_id).tasks, node_id) for node_id in later.pop(level))
            others = (Candidate(suitable[node_id], usage, group) for _, node_id in ranked)
            nodes = heapq.merge(nodes, others, key=Candidate.rank) if nodes else others
