"""Advances each successor that runs or is prepared beside an old task. Pure.

`serving.py` has the terms.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing import phases
from manager.orchestrator.replacing.procedure import (
    advance,
)
from manager.orchestrator.replacing.serving import (
    find_predecessor,
    is_preflight,
    needs_tentative_successor,
)
from manager.orchestrator.replacing.table import Phase
from manager.orchestrator.rollout import (
    is_dirty,
    is_paused,
)
from manager.store.tasks.slots import is_wanted, number_of, slot_of
from manager.store.volumes.replicated.rows import has_only_own_drivers
from proto.objects import (
    NODE_NETWORKS,
    NetworkAddresses,
    ServiceSpec,
    Task,
)
from proto.states import TaskState
from scheduler import TaskGroup, Usage


def mark_failed_attempts(draft: Draft) -> None:
    """Mark the attempts of an update that was paused before tasks could be tentative."""
    assert draft.service is not None
    if not is_paused(draft.service):
        return
    for task in (*draft.tasks(), *draft.troubled()):
        is_stopped = task.desired_state is TaskState.SHUTDOWN
        if task.is_tentative or not is_stopped or task.status.state is TaskState.SHUTDOWN:
            continue
        old = draft.closed.stale.get(slot_of(task)) or find_predecessor(draft, task)
        if old is None or number_of(old) > number_of(task) or not old.status.running_at:
            continue
        if draft.versions.is_stale(old.spec_version) and old.spec_version != task.spec_version:
            draft.open(slot_of(task))
            draft.set_tentative(task, is_tentative=True)


def review_tentative(draft: Draft) -> None:
    """Withdraw the tentative tasks of a paused or former update, and accept proven ones."""
    assert draft.service is not None
    _mark_overtaken(draft)
    for task in _list_tentative(draft):
        if replacement := phases.read_tentative(draft, task):
            advance(draft, replacement)


def _mark_overtaken(draft: Draft) -> None:
    """Mark the start-first successors of tasks that have begun to serve since they were created."""
    assert draft.service is not None
    status = draft.service.update_status
    if status is None or not status.state.is_active:
        return
    for task in list(draft.tasks()):
        is_starting = task.status.state < task.desired_state is TaskState.RUNNING
        if task.is_tentative or task.moved_from or not is_starting:
            continue
        old = find_predecessor(draft, task)
        if old is None or old.status.state is not TaskState.RUNNING or not is_dirty(draft, old):
            continue
        if number_of(old) < number_of(task) and needs_tentative_successor(draft, old):
            draft.set_tentative(task, is_tentative=True)


def _list_tentative(draft: Draft) -> list[Task]:
    tasks = (task for task in draft.tasks() if task.is_tentative and is_wanted(task))
    return sorted(tasks, key=lambda task: (number_of(task), task.id))


def advance_pair(draft: Draft, wanted: list[Task]) -> Task:
    """Advance a slot with several wanted tasks; return the one by which an update judges it."""
    judged, replacements = phases.read_pair(draft, wanted)
    if replacements[0].phase is Phase.FAILING and not is_dirty(draft, judged):
        draft.set_tentative(judged, is_tentative=False)
    for replacement in replacements:
        advance(draft, replacement)
    return judged


def give_way(draft: Draft, task: Task, group: TaskGroup, usage: Usage) -> None:
    """Stop the task that runs in a waiting task's slot, if that makes room for the waiting one."""
    for replacement in phases.read_refused(draft, task, group, usage):
        advance(draft, replacement)


def hand_over(draft: Draft) -> None:
    """Stop the old tasks whose successors are prepared."""
    if not draft.has_new_verdict:
        for task in _list_tentative(draft):
            if is_preflight(task) and task.status.state is TaskState.READY:
                stop_predecessor(draft, task)


def stop_predecessor(draft: Draft, task: Task) -> None:
    """Stop the task whose place a preflight takes."""
    if replacement := phases.read_preflight(draft, task):
        advance(draft, replacement)


def can_prepare_beside(spec: ServiceSpec, places: Sequence[NetworkAddresses]) -> bool:
    """Tell whether a task's container can be created while its predecessor runs.

    A plugin may attach a volume to one node only, and a macvlan network may have one address.
    """
    has_addresses = all(place.addresses or place.network_id in NODE_NETWORKS for place in places)
    return has_addresses and has_only_own_drivers(spec.task)


@contextmanager
def discount_predecessors(draft: Draft, tasks: Sequence[Task], usage: Usage) -> Iterator[None]:
    """Count what the predecessors of preflights hold as free, within a trial of `usage`."""
    found = (find_predecessor(draft, task) for task in tasks if is_preflight(task))
    olds = [old for old in found if old is not None]
    for old in olds:
        usage.apply(old, None)
    yield
    for old in olds:
        is_limited = draft.spec_of(tasks[0]).task.placement.max_replicas_per_node
        usage.apply(None, old if is_limited else replace(old, desired_state=TaskState.SHUTDOWN))
