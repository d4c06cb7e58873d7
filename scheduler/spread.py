"""Chooses the next node for tasks that are to be spread over groups of nodes, such as zones.

The placement preferences of a service make a tree: the nodes are grouped by the value of the first
one, each group by that of the second, and so on. Nodes without a label are a group of their own, as
in Docker Swarm. A task goes to the group with the fewest tasks of the service, and within it to the
group with the fewest, down to the ranking of single nodes. Groups in which no node has room any
more are left out, so a preference never keeps a task waiting.
Source: swarmkit manager/scheduler/decision_tree.go, scheduler.go (scheduleNTasksOnSubtree).
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

Rank = tuple[Any, ...]


class Ranked(Protocol):
    """A node that may take tasks."""

    service_tasks: int

    def rank(self) -> Rank:
        """Return what orders the nodes, the best first; no two are equal.

        The first part matters more than how many tasks a group has.
        """


type Choose[N] = Callable[[N], bool]
"""Gives the next task to a node; returns False if the node has no room, now and later."""


class RankedNodes[N: Ranked]:
    """Nodes that no preference divides any further.

    Attributes:
        tasks: how many tasks of the service they have.
    """

    def __init__(self, nodes: Iterable[N]) -> None:
        """Rank the nodes."""
        self._heap = [(node.rank(), node) for node in nodes]
        heapq.heapify(self._heap)
        self.tasks: int = sum(node.service_tasks for _, node in self._heap)

    def best(self) -> Rank:
        """Return the rank of the best node; there has to be one."""
        return self._heap[0][0]

    def next(self, choose: Choose[N]) -> N | None:
        """Give a task to the best node that has room; None if there is none."""
        while self._heap:
            node = self._heap[0][1]
            if choose(node):
                self.tasks += 1
                heapq.heapreplace(self._heap, (node.rank(), node))
                return node
            heapq.heappop(self._heap)
        return None


class RankedGroups[N: Ranked]:
    """Groups of nodes over which tasks are spread.

    Attributes:
        tasks: how many tasks of the service all of them have.
    """

    def __init__(self, groups: Sequence[RankedNodes[N] | RankedGroups[N]]) -> None:
        """Rank the groups, none of which is empty."""
        self._heap = [(_rank(group), group) for group in groups]
        heapq.heapify(self._heap)
        self.tasks: int = sum(group.tasks for group in groups)

    def best(self) -> Rank:
        """Return the rank of the best node in the best group; there has to be one."""
        return self._heap[0][1].best()

    def next(self, choose: Choose[N]) -> N | None:
        """Give a task to the best node that has room; None if there is none."""
        while self._heap:
            group = self._heap[0][1]
            node = group.next(choose)
            if node is not None:
                self.tasks += 1
                heapq.heapreplace(self._heap, (_rank(group), group))
                return node
            heapq.heappop(self._heap)
        return None


def _rank[N: Ranked](group: RankedNodes[N] | RankedGroups[N]) -> Rank:
    first, *rest = group.best()
    return (first, group.tasks, *rest)


def grouped[N: Ranked](
    nodes: Iterable[tuple[N, tuple[str, ...]]],
) -> RankedNodes[N] | RankedGroups[N]:
    """Group nodes by their values for each preference, all of them as many, the first outermost."""
    members = list(nodes)
    # A preference that does not divide the nodes needs no level. So the depth of the tree, and of
    # the recursion, is below the number of nodes, however many preferences there are.
    for level in range(len(members[0][1]) if members else 0):
        if any(values[level] != members[0][1][level] for _, values in members):
            of_value: dict[str, list[tuple[N, tuple[str, ...]]]] = {}
            for node, values in members:
                of_value.setdefault(values[level], []).append((node, values[level + 1 :]))
            return RankedGroups([grouped(some) for some in of_value.values()])
    return RankedNodes(node for node, _ in members)
