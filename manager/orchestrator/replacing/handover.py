"""Reads the phase of each successor that runs or is prepared beside an old task. Pure.

`serving.py` has the terms.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.giving_way import has_given_way
from manager.orchestrator.replacing.procedure import (
    Replacement,
    advance,
    read_method,
)
from manager.orchestrator.replacing.serving import (
    find_incumbent,
    find_predecessor,
    is_preflight,
    needs_tentative_successor,
    outlasts_attempt,
)
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import (
    compute_proven_at,
    is_dirty,
    is_failing,
    is_first_batch_observed,
    is_in_doubt,
    is_paused,
    is_start_first,
    keeps_versions,
)
from manager.store.replicated import has_only_own_drivers
from manager.store.taskslots import is_wanted, number_of, slot_of
from proto.objects import (
    NODE_NETWORKS,
    NetworkAddresses,
    ServiceSpec,
    Task,
)
from proto.services.causes import (
    read_update_report,
)
from proto.states import TaskState
from scheduler import Usage


def mark_failed_attempts(draft: Draft) -> None:
    """Mark the attempts of an update that was paused before tasks could be tentative."""
    assert draft.service is not None
    if not draft.context.keeps_serving or not is_paused(draft.service):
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
        is_alone = find_predecessor(draft, task) is None
        if _must_withdraw(draft, task, is_alone=is_alone):
            advance(draft, Replacement(read_method(draft, task), Phase.OBSOLETE, None, task))
        elif is_alone and task.status.state is TaskState.RUNNING:
            proven_at = compute_proven_at(draft, task)
            phase = Phase.SERVING if proven_at <= draft.now else Phase.MONITORED
            advance(draft, Replacement(read_method(draft, task), phase, None, task, proven_at))


def _mark_overtaken(draft: Draft) -> None:
    """Mark the start-first successors of tasks that have begun to serve since they were created."""
    assert draft.service is not None
    status = draft.service.update_status
    if not draft.context.keeps_serving or status is None or not status.state.is_active:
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


def _must_withdraw(draft: Draft, task: Task, *, is_alone: bool) -> bool:
    assert draft.service is not None
    if task.status.state < TaskState.RUNNING and is_dirty(draft, task):
        return True
    status = draft.service.update_status
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    if status is None or not status.state.is_paused:
        if is_alone:
            is_in_way = not has_given_way(incumbent) and outlasts_attempt(draft, incumbent)
        else:  # The order has changed to stop-first, so a preflight takes its place.
            is_in_way = not is_preflight(task) and not is_start_first(draft.service)
        return is_in_way and task.status.state < TaskState.ASSIGNED
    if incumbent.is_tentative:
        return False
    if is_preflight(task):
        # A user's pause lets a handover finish that has begun.
        has_begun = is_alone and task.status.state is TaskState.READY
        return not has_begun or read_update_report(status).cause.is_failure
    return is_alone and (task.status.state < TaskState.RUNNING or bool(status.failure))


def advance_pair(draft: Draft, wanted: list[Task]) -> Task:
    """Advance a slot with several wanted tasks; return the one by which an update judges it."""
    service = draft.service
    assert service is not None
    # A task of the present spec is the newest, even if clocks were set back meanwhile.
    *olds, new = tasks = sorted(wanted, key=lambda task: not is_dirty(draft, task))
    is_outdated = is_dirty(draft, new)
    # A slot may move to another node with the version that it has.
    if is_outdated and not (new.moved_from and keeps_versions(service)):
        kept = next((task for task in tasks if task.status.state is TaskState.RUNNING), new)
        return keep_only(draft, kept, tasks, Phase.SUPERSEDED)
    if not is_outdated and is_failing(service) and olds[0].status.state is TaskState.RUNNING:
        if not is_dirty(draft, olds[0]):
            draft.set_tentative(olds[0], is_tentative=False)
        return keep_only(draft, olds[0], tasks, Phase.FAILING)
    phase, until = Phase.STARTING, 0.0
    if new.status.state is TaskState.RUNNING:
        until = compute_proven_at(draft, new)
        is_watched = is_first_batch_observed(service) or is_in_doubt(draft)
        is_monitored = not is_outdated and is_watched and until > draft.now
        phase = Phase.MONITORED if is_monitored else Phase.SERVING
    for old in olds:
        advance(draft, Replacement(read_method(draft, new), phase, old, new, until))
    return olds[0] if is_outdated and phase is Phase.STARTING else new


def keep_only(draft: Draft, kept: Task, tasks: Sequence[Task], phase: Phase) -> Task:
    """Give up all but one of a slot's wanted tasks, and return that one."""
    for task in tasks:
        if task is not kept:
            advance(draft, Replacement(read_method(draft, task), phase, kept, task))
    return kept


def hand_over(draft: Draft) -> None:
    """Stop the old tasks whose successors are prepared."""
    if not draft.has_new_verdict:
        for task in _list_tentative(draft):
            if is_preflight(task) and task.status.state is TaskState.READY:
                stop_predecessor(draft, task)


def stop_predecessor(draft: Draft, task: Task) -> None:
    """Stop the task whose place a preflight takes."""
    assert draft.service is not None
    if (old := find_predecessor(draft, task)) is not None:
        is_blocked = is_start_first(draft.service) or task.status.state < TaskState.ASSIGNED
        phase = Phase.BLOCKED if is_blocked else Phase.PREPARED
        advance(draft, Replacement(Method.PREPARE_FIRST, phase, old, task))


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
