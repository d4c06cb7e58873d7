"""The strategy for replicated services, which have `replicas` slots, numbered from 1."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Mapping, Sequence
from heapq import nlargest
from operator import itemgetter
from typing import Any

import msgspec

from manager.orchestrator.draft import REMOVED_MAX, Draft
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.replacing.serving import choose_first_version
from manager.orchestrator.replacing.slots import Slots, sort_slots, succeed
from manager.store.tasks.slots import NO_NODE, Slot, is_wanted
from proto.ids import NodeID
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import StopReason, Task
from proto.states import TaskState
from scheduler import Decision, TaskGroup, Usage, confirm, groups_of, meets_constraints, place


class Replicated(msgspec.Struct, frozen=True):
    """A number of tasks, on any nodes that have room."""

    replicas: int

    is_bound_to_nodes = False
    awaits_updater = True
    is_job = False
    may_stay = staticmethod(meets_constraints)

    def fill(self, draft: Draft) -> None:
        """Add or remove slots until there are `replicas`, and fill vacant ones."""
        _scale(draft, self.replicas)

    @staticmethod
    def is_replaceable(slot: Slot, nodes: Nodes) -> bool:
        """Return True for each slot, since the next task may go to another node."""
        del slot, nodes
        return True

    @staticmethod
    def place(
        group: TaskGroup, tasks: Sequence[Task], nodes: Nodes, usage: Usage
    ) -> list[Decision]:
        """Spread the tasks over nodes that have room; one that is moved has its node already."""
        if tasks and tasks[0].node_id:
            return confirm(group, [task.node_id for task in tasks], nodes.by_id, usage)
        return place(group, nodes.fleet, usage)


def _scale(draft: Draft, replicas: int) -> None:
    slots = sort_slots(draft)
    kept = {**slots.runnable, **slots.finished, **slots.vacant}
    chosen = _leaving(draft, slots, replicas)
    count = (
        len(kept)
        + len(draft.closed.quiet)
        + len(draft.closed.stale)
        + len(draft.closed.deferred)
        - len(chosen)
    )
    for slot in chosen:
        kept.pop(slot, None)
        for task in draft.open(slot):
            draft.stop(task, StopReason.SCALED_DOWN)
    for slot, tasks in slots.vacant.items():
        if slot in kept:
            succeed(draft, slot, tasks)
    # A service that starts again gets the slots that it had last, and so their data.
    last = draft.volumes.slots if draft.volumes is not None and replicas and not count else []
    numbers = itertools.chain(last, itertools.count(1))
    # Most numbers are those of quiet slots, which are skipped without a line of Python for each.
    numbered = zip(numbers, itertools.repeat(NO_NODE))
    unquiet = itertools.filterfalse(draft.closed.quiet.__contains__, numbered)
    others = itertools.filterfalse(draft.closed.deferred.__contains__, unquiet)
    free = (slot for slot in others if slot not in kept and not draft.has_slot(slot))
    for slot in itertools.islice(free, max(replicas - count, 0)):
        if not draft.has_room():
            break
        # `release` starts it, since a task of an earlier slot with this number may still run.
        draft.create(slot, desired=TaskState.READY, spec_version=choose_first_version(draft))


def _leaving(draft: Draft, slots: Slots, replicas: int) -> list[Slot]:
    """Return the slots to remove, as many as a pass may remove.

    Fixed addresses follow from the slots' numbers and are kept for the first slots, so a service
    with them loses the last ones.
    """
    assert draft.service is not None
    kinds: tuple[Mapping[Slot, object], ...] = (
        slots.runnable,
        slots.finished,
        slots.vacant,
        draft.closed.quiet,
        draft.closed.stale,
    )
    count, numbered = sum(map(len, kinds)) - replicas, None
    if any(has_fixed_address(one.driver_options) for one in draft.service.spec.task.networks):
        numbered = sorted(
            (slot for kind in kinds for slot in kind if slot[0] > replicas), reverse=True
        )
        count = len(numbered)
    if count <= 0:
        return []
    if count > REMOVED_MAX:
        count = REMOVED_MAX
        draft.is_partial = True
    return _surplus(draft, slots, count) if numbered is None else numbered[:count]


def _surplus(draft: Draft, slots: Slots, count: int) -> list[Slot]:
    """Choose `count` slots to remove from a service that is scaled down.

    Slots whose task does not run come first. Then come those on the nodes with the most tasks of
    the service, so that the remaining tasks are spread evenly. Among equal slots the highest
    numbers come first. Source: swarmkit manager/orchestrator/replicated. Unlike there, groups of
    nodes that the service prefers come before single nodes, as when tasks are placed.
    """
    running: dict[Slot, NodeID] = {}
    idle: list[Slot] = [*slots.finished, *slots.vacant]
    for slot, tasks in slots.runnable.items():
        runs = [t for t in tasks if is_wanted(t) and t.status.state is TaskState.RUNNING]
        if runs and draft.nodes.is_heard(runs[-1].node_id):
            running[slot] = runs[-1].node_id
        else:
            idle.append(slot)
    for closed in (draft.closed.quiet, draft.closed.stale):
        for slot, task in closed.items():
            if task.status.state is TaskState.RUNNING and task.node_id not in draft.nodes.held:
                running[slot] = task.node_id
            else:
                idle.append(slot)
    chosen = nlargest(count, idle)
    if len(chosen) == count:
        return chosen
    return chosen + _most_crowded(draft, running, count - len(chosen))


def _most_crowded(draft: Draft, running: Mapping[Slot, NodeID], count: int) -> list[Slot]:
    """Choose `count` slots on the nodes, and before that in the groups, with the most tasks.

    The second task of a node goes before the first one of any, the third one before that.
    """
    on_node: Counter[NodeID] = Counter()
    ranked: list[tuple[Any, ...]] = []
    for slot in sorted(running, key=itemgetter(0)):
        node_id = running[slot]
        on_node[node_id] += 1
        ranked.append((on_node[node_id], slot))
    assert draft.service is not None
    spec = draft.service.spec.task
    levels = len(spec.placement.spread_preferences)
    nodes = draft.nodes.by_id if levels else {}
    values = {node_id: groups_of(spec, nodes[node_id]) for node_id in on_node if node_id in nodes}
    group_count = -1
    for level in range(levels, 0, -1):
        groups = {node_id: of_node[:level] for node_id, of_node in values.items()}
        former_count, group_count = group_count, len(set(groups.values()))
        if group_count == former_count:
            continue  # The same groups again would not change the order.
        in_group: Counter[tuple[str, ...]] = Counter()
        for number, item in enumerate(sorted(ranked)):
            group = groups.get(running[item[-1]], ())
            in_group[group] += 1
            ranked[number] = (in_group[group], *item)
    return [item[-1] for item in nlargest(count, ranked)]
