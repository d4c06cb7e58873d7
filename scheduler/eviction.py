"""Finds tasks of less important services that can make room for a task without any. Pure.

Of all nodes the best is the one whose least important tasks are enough, then the one with the
fewest of them. A task makes room only for services with a higher priority than its own, so two
services never drive each other out. Where tasks are ending anyway, and leave enough room, nobody
else has to go.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from proto.access.collections import ROOT
from proto.ids import NodeID
from proto.objects import Node, ServiceSpec, Task
from proto.services.choices import PRIORITY
from proto.states import TaskState
from scheduler.filters import Candidate, TaskGroup
from scheduler.usage import Usage

RESIDENTS_MAX = 5000
"""How many tasks one search looks at, so that it does not hold the event loop for long."""
PREVIEW_PRIORITY = PRIORITY.least - 1
"""The priority of all services of previews, which is below that of any other."""


class Resident(msgspec.Struct, frozen=True):
    """A task that takes something of its node.

    Attributes:
        task: the task.
        name: what users call it.
        priority: that of its service.
        drain_seconds: how long it runs on for its connections when it is to end.
        is_spared: whether it stays in any case, as when nobody would start it again.
        collection: that of its service.
    """

    task: Task
    name: str
    priority: int
    drain_seconds: float = 0.0
    is_spared: bool = False
    collection: str = ROOT

    @property
    def is_leaving(self) -> bool:
        """Whether the task is to end anyway."""
        return self.task.desired_state > TaskState.RUNNING


Residents = Callable[[NodeID], Iterable[Resident]]
"""Returns all tasks that take something of a node."""


class RankedResidents(msgspec.Struct, frozen=True):
    """`Residents` of a cluster in which a service's labels alone do not give its priority."""

    list_residents: Residents
    rank: Callable[[ServiceSpec], int]

    def __call__(self, node_id: NodeID) -> Iterable[Resident]:
        """Return all tasks that take something of a node."""
        return self.list_residents(node_id)


def rank_among(residents: Residents | None, spec: ServiceSpec) -> int:
    """Return the priority with which a service competes with residents."""
    if isinstance(residents, RankedResidents):
        return residents.rank(spec)
    return PRIORITY.of(spec.labels)


class Eviction(msgspec.Struct, frozen=True):
    """The tasks that have to end on a node so that another fits there.

    There are none if it fits as soon as those have ended that are ending already.
    """

    node_id: NodeID
    victims: tuple[Resident, ...] = ()


class EvictionSearch(msgspec.Struct, frozen=True):
    """What a search has found: one answer for each node that could have room, the best first.

    Attributes:
        evictions: the answers.
        seen: how many tasks were looked at.
        is_complete: whether all nodes were looked at.
    """

    evictions: tuple[Eviction, ...]
    seen: int
    is_complete: bool


def find_evictions(
    group: TaskGroup, nodes: Iterable[Node], usage: Usage, residents: Residents, *, priority: int
) -> EvictionSearch:
    """Find the tasks that can make room for another one of a group.

    Args:
        group: the tasks without room.
        nodes: the nodes that could take them otherwise.
        usage: what is taken of the nodes; it is the same afterwards.
        residents: the tasks of each node.
        priority: that of the group's service.
    """
    found: list[tuple[tuple[int, int, int, NodeID], Eviction]] = []
    seen = 0
    for node in nodes:
        if seen >= RESIDENTS_MAX:
            return EvictionSearch(_best_first(found), seen, is_complete=False)
        here = sorted(residents(node.id), key=_least_important_last)
        seen += 1 + len(here)
        victims = _victims(group, node, usage, here, priority)
        if victims is not None:
            highest = max((one.priority for one in victims), default=0)
            number = usage.of_service(group.service_id).get(node.id, 0)
            rank = (highest, len(victims), number, node.id)
            found.append((rank, Eviction(node.id, victims)))
    return EvictionSearch(_best_first(found), seen, is_complete=True)


def _best_first(found: list[tuple[tuple[int, int, int, NodeID], Eviction]]) -> tuple[Eviction, ...]:
    return tuple(eviction for _, eviction in sorted(found, key=lambda one: one[0]))


def _least_important_last(one: Resident) -> tuple[int, float, int, str]:
    """Return what orders tasks: of equal ones the oldest first, which has done the most work."""
    return (-one.priority, one.task.created_at, one.task.slot, one.task.id)


def _victims(
    group: TaskGroup, node: Node, usage: Usage, here: list[Resident], priority: int
) -> tuple[Resident, ...] | None:
    """Return which tasks of a node have to end; None if the group would not fit even then."""
    leaving = [one for one in here if one.is_leaving]
    lower = [
        one for one in here if one.priority < priority and not (one.is_leaving or one.is_spared)
    ]
    if not leaving and not lower:
        return None
    victims: list[Resident] = []
    gone: dict[str, Resident] = {}
    for one in leaving:
        usage.apply(one.task, None)
        gone[one.task.id] = one
    fits = Candidate(node, usage, group).refuses(group) is None
    if not fits and lower:
        for one in lower:
            usage.apply(one.task, None)
            gone[one.task.id] = one
        fits = Candidate(node, usage, group).refuses(group) is None
        for one in lower if fits else ():
            # The most important ones return first, as long as there is room beside them.
            usage.apply(None, one.task)
            if Candidate(node, usage, group).refuses(group) is None:
                del gone[one.task.id]
            else:
                usage.apply(one.task, None)
                victims.append(one)
    for one in gone.values():
        usage.apply(None, one.task)
    return tuple(victims) if fits else None
