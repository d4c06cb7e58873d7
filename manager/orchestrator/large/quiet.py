"""Finds the slots that a pass need not look at one by one, so that it is quick with little to do.

A *quiet* slot has a task that is to run, was created from the present task template, and is on a
node where it may stay, or waits for any node. A *stale* slot is the same except that its task is
from an older template. Other tasks of such a slot have ended, and are not more than the history
keeps.

A pass only counts quiet slots, places their tasks, and removes some when the service is scaled
down. With stale slots the updater can also replace the task. All other slots are *open*: the pass
looks at each of their tasks. The result is the same as with all slots open, which
`tests/property/test_orchestrator.py` verifies.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Iterator
from functools import cached_property

import msgspec

from manager.orchestrator.jobs.runs import windows_of
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.plan import ServiceState, has_had_node, is_over
from manager.orchestrator.rules import ModeRules
from manager.store.tasks.slots import NO_NODE, Slot, slot_of
from proto.ids import NodeID
from proto.objects import Task
from proto.states import TaskState
from scheduler import Difference, difference_of, suits

_PENDING, _ASSIGNED, _RUNNING = TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING
_SHUTDOWN, _REMOVE = TaskState.SHUTDOWN, TaskState.REMOVE


class Partition(msgspec.Struct):
    """The tasks of a service, divided by the kind of their slot.

    Attributes:
        open: the tasks of open slots, and those that are being removed.
        quiet: the wanted task of each quiet slot.
        stale: the wanted task of each stale slot.
        history: the other tasks of quiet and stale slots.
        troubled: the slots with a task in `history` that has not simply been shut down.
        starting: the quiet and stale slots whose task does not run yet.
        stale_since: no task in `stale` has begun to run after this time.
        unplaced: the quiet slots whose task waits for a node.
        deferred: open slots that are left to other passes, and only counted (`slot_cache.py`).
        finished: the slots of a job that have completed.
    """

    open: list[Task] = []
    quiet: dict[Slot, Task] = {}
    stale: dict[Slot, Task] = {}
    history: dict[Slot, list[Task]] = {}
    troubled: list[Slot] = []
    starting: list[Slot] = []
    stale_since: float = 0.0
    unplaced: list[Slot] = []
    deferred: Collection[Slot] = ()
    finished: frozenset[Slot] = frozenset()


class Versions:
    """Compares the versions of a service's spec with the present one, each of them once."""

    def __init__(self, state: ServiceState, nodes: Nodes, rules: ModeRules | None) -> None:
        """Compare the versions in `state`; `rules` is None if the service was removed."""
        self._rules = rules
        self._state = state
        self._nodes = nodes
        self._differences: dict[int, Difference] = {}

    def difference(self, spec_version: int) -> Difference:
        """Return how a version of the service's spec differs from the present one."""
        difference = self._differences.get(spec_version)
        if difference is None:
            assert self._state.service is not None
            difference = difference_of(self._state.specs[spec_version], self._state.service.spec)
            self._differences[spec_version] = difference
        return difference

    def is_stale(self, spec_version: int) -> bool:
        """Tell whether all tasks of a version must be replaced, on whichever node they are."""
        service = self._state.service
        assert service is not None
        if spec_version == service.spec_version:
            return False
        return self.difference(spec_version) is Difference.TEMPLATE

    def is_present(self, spec_version: int) -> bool:
        """Tell whether no task of a version must be replaced, on whichever node it is."""
        service = self._state.service
        assert service is not None
        if spec_version == service.spec_version:
            return True
        return self.difference(spec_version) is Difference.NONE

    @cached_property
    def placed(self) -> set[int]:
        """The versions of which a task has had a node."""
        return {task.spec_version for task in self._state.tasks if has_had_node(task)}

    @cached_property
    def has_new_incumbent(self) -> bool:
        """Whether a task of the present template has a node, and has taken its slot over."""
        return any(
            task.status.state >= _ASSIGNED and not self.is_stale(task.spec_version)
            for task in self._state.tasks
            if not task.is_tentative
        )

    def good_nodes(self, spec_version: int) -> frozenset[NodeID]:
        """Return nodes on which tasks of a version may stay without a closer look."""
        service, rules = self._state.service, self._rules
        assert service is not None
        assert rules is not None
        is_held_to_present = not (rules.awaits_updater and self.is_stale(spec_version))
        spec = service.spec if is_held_to_present else self._state.specs[spec_version]
        # An older version's task must also be replaced if the present spec excludes the platform.
        is_older = is_held_to_present and spec_version != service.spec_version
        may_stay = suits if is_older else rules.may_stay
        placement = spec.task.placement
        is_confined = placement.constraints or spec.task.ownership is not None
        if not is_confined and not (placement.platforms and may_stay is suits):
            return self._nodes.settled
        by_id = self._nodes.by_id
        return frozenset(n for n in self._nodes.settled if may_stay(spec.task, by_id[n]))


def partition(  # noqa: C901 -- one loop, for speed
    state: ServiceState,
    nodes: Nodes,
    versions: Versions,
    *,
    history_limit: int,
    is_thorough: bool = False,
) -> Partition:
    """Divide the tasks of a service by the kind of their slot: open, quiet or stale.

    No other part of a pass looks at each task, so this function is written for speed.

    Args:
        state: the service with its tasks.
        nodes: all nodes.
        versions: compares the versions of the service's spec.
        history_limit: how many tasks a slot keeps; below 0 all.
        is_thorough: whether all slots are to be open.
    """
    if is_thorough:
        return Partition(open=list(state.tasks), quiet={}, stale={}, history={}, unplaced=[])
    quiet: dict[Slot, Task] = {}
    stale: dict[Slot, Task] = {}
    # Of each version the nodes on which its tasks may stay, and the slots that it makes.
    kinds: dict[int, tuple[frozenset[NodeID], dict[Slot, Task]]] = {}
    rest: list[Task] = []
    dead: defaultdict[int | NodeID, list[Task]] = defaultdict(list)
    opened: dict[Slot, None] = {}
    unplaced: list[Slot] = []
    starting: list[Slot] = []
    troubled: dict[Slot, None] = {}
    known = nodes.by_id
    for task in state.tasks:
        desired = task.desired_state
        if desired is _SHUTDOWN and (task.node_id in known or (task.slot and is_over(task))):
            # It has been stopped, so it belongs to the history. (A task whose node was removed has
            # yet to be marked as orphaned, or to be deleted, so that one is left to the pass.)
            dead[task.slot or task.node_id].append(task)
            if task.status.state is not _SHUTDOWN:
                troubled[slot_of(task)] = None
            continue
        number = task.slot
        slot = (number, NO_NODE) if number else (0, task.node_id)
        if desired is _RUNNING and not (slot in quiet or slot in stale or task.is_tentative):
            status, version = task.status, task.spec_version
            kind = kinds.get(version)
            if kind is None:
                kind = kinds[version] = (
                    versions.good_nodes(version),
                    stale if versions.is_stale(version) else quiet,
                )
            if status.state is _RUNNING or _ASSIGNED <= status.state < _RUNNING:
                is_watched = status.is_outdated or status.is_failing_checks or task.is_spared
                if task.node_id in kind[0] and not is_watched:
                    kind[1][slot] = task
                    if status.state is not _RUNNING:
                        starting.append(slot)
                    continue
            elif status.state is _PENDING and _is_waiting(task, versions):
                quiet[slot] = task
                unplaced.append(slot)
                continue
        if desired is not _REMOVE:
            opened[slot] = None
        rest.append(task)
    history = _history(dead.values(), (quiet, stale), opened, rest, history_limit)
    rest.extend([quiet.pop(slot) for slot in opened if slot in quiet])
    rest.extend([stale.pop(slot) for slot in opened if slot in stale])
    return Partition(
        open=rest,
        quiet=quiet,
        stale=stale,
        history=history,
        troubled=[slot for slot in troubled if slot in history],
        starting=[slot for slot in (*starting, *unplaced) if slot not in opened],
        stale_since=max((task.status.running_at for task in stale.values()), default=0.0),
        unplaced=unplaced,
    )


def leftovers(state: ServiceState, nodes: Nodes) -> Iterator[Task]:
    """Yield the tasks of a removed service, except those that their nodes are stopping."""
    known = nodes.by_id
    for task in state.tasks:
        is_alive = _ASSIGNED <= task.status.state <= _RUNNING and task.node_id in known
        if task.desired_state is not _REMOVE or not is_alive:
            yield task


def partition_of_job(
    state: ServiceState, nodes: Nodes, versions: Versions, *, history_limit: int
) -> tuple[Partition, frozenset[Slot]]:
    """Divide the tasks of a job by the kind of their slot, and return the slots that are finished.

    Nothing is to be done about a slot that has completed in the present run, whose tasks have all
    ended, and which has no more of them than the history keeps. A slot is quiet if its only task
    works in the present run. Of the arguments see `partition`.
    """
    service = state.service
    assert service is not None
    good, windows = versions.good_nodes(service.spec_version), windows_of(service)
    completed: set[Slot] = set()
    opened: set[Slot] = set()
    quiet: dict[Slot, Task] = {}
    counts: Counter[Slot] = Counter()
    for task in state.tasks:
        slot = slot_of(task)
        counts[slot] += 1
        status = task.status.state
        is_present = task.spec_version == service.spec_version
        if status is TaskState.COMPLETE and is_present:
            completed.add(slot)
        elif is_present and task.desired_state is _RUNNING and _ASSIGNED <= status <= _RUNNING:
            is_good = task.node_id in good and not task.status.is_outdated
            if is_good and any(window.has_task(task) for window in windows):
                quiet[slot] = task
        is_known = task.slot or task.node_id in nodes.by_id
        if task.desired_state is not _SHUTDOWN or not is_over(task) or not is_known:
            opened.add(slot)
    if history_limit >= 0:
        opened.update(slot for slot, count in counts.items() if count > max(history_limit, 1))
    finished = frozenset(completed - opened)
    quiet = {slot: task for slot, task in quiet.items() if counts[slot] == 1}
    rest = [t for t in state.tasks if (slot := slot_of(t)) not in finished and slot not in quiet]
    return Partition(open=rest, quiet=quiet, finished=finished), finished


def _is_waiting(task: Task, versions: Versions) -> bool:
    """Tell whether a task has the present template and waits for any node that has room."""
    return not task.node_id and versions.is_present(task.spec_version)


def _history(
    groups: Iterable[list[Task]],
    alone: tuple[Container[Slot], Container[Slot]],
    opened: dict[Slot, None],
    rest: list[Task],
    history_limit: int,
) -> dict[Slot, list[Task]]:
    """Return the ended tasks of quiet and stale slots; open the slots that have too many."""
    history: dict[Slot, list[Task]] = {}
    quiet, stale = alone
    for rows in groups:
        slot = slot_of(rows[0])
        is_too_long = history_limit >= 0 and len(rows) >= history_limit
        if slot in opened or is_too_long or (slot not in quiet and slot not in stale):
            opened[slot] = None
            rest.extend(rows)
        else:
            history[slot] = rows
    return history
