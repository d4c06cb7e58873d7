"""Gives the slots of a service their next tasks.

Each open slot is in one of three states:

* *runnable*: it has a *wanted* task, one with the desired state READY or RUNNING;
* *finished*: it has no wanted task, and according to the restart policy no other follows;
* *vacant*: it has no wanted task, and another is to follow.
"""

from __future__ import annotations

import msgspec

from manager.orchestrator.canary import keeps_versions
from manager.orchestrator.draft import Draft
from manager.orchestrator.giving_way import has_given_way
from manager.orchestrator.plan import Slot, is_wanted, slot_of
from manager.orchestrator.serving import (
    choose_kept_version,
    find_incumbent,
    find_predecessor,
    needs_tentative_successor,
    outlasts_attempt,
)
from manager.orchestrator.update import (
    has_lone_volume,
    is_active,
    is_dirty,
    is_paused,
    is_start_first,
)
from proto.objects import Task
from proto.services.restarts import is_ended_by_itself, is_replaced, restart_delay_seconds
from proto.states import TaskState
from scheduler import Difference


class Slots(msgspec.Struct):
    """The open slots of one service in each of the states, with their tasks, oldest first."""

    runnable: dict[Slot, list[Task]] = {}
    finished: dict[Slot, list[Task]] = {}
    vacant: dict[Slot, list[Task]] = {}


def sort_slots(draft: Draft) -> Slots:
    """Return the open slots of a service by their state."""
    slots = Slots(runnable={}, finished={}, vacant={})
    for slot, tasks in draft.slots().items():
        newest = _find_last(draft, tasks)
        if any(map(is_wanted, tasks)):
            slots.runnable[slot] = tasks
        elif _is_renewed(draft, newest) or is_replaced(newest, draft.policy_of(newest)):
            slots.vacant[slot] = tasks
        else:
            slots.finished[slot] = tasks
    return slots


def _find_last(draft: Draft, tasks: list[Task]) -> Task:
    """Return the task that a vacant slot's next one follows."""
    assert draft.service is not None
    newest, incumbent = tasks[-1], find_incumbent(tasks)
    if newest is incumbent or is_paused(draft.service) or is_dirty(draft, newest):
        return incumbent
    return incumbent if outlasts_attempt(draft, incumbent) else newest


def _is_renewed(draft: Draft, newest: Task) -> bool:
    """Tell whether a slot's next task has another version of the spec than its newest one.

    While an update is paused, or tries the new version on a few tasks, the others keep theirs.
    So do all while it waits for a migration.
    """
    assert draft.service is not None
    if not is_dirty(draft, newest) or outlasts_attempt(draft, newest):
        return False
    is_kept = (keeps_versions(draft.service) or draft.gate) and not _runs_once(draft)
    if not is_kept or draft.difference(newest.spec_version) is not Difference.TEMPLATE:
        return True
    return not _has_update(draft)


def _runs_once(draft: Draft) -> bool:
    assert draft.service is not None
    return draft.rules.is_job or draft.service.is_one_off


def _has_update(draft: Draft) -> bool:
    """Tell whether an update has begun, or will, as there are tasks of a former version to replace.

    If the former version has left its slots empty for good, nothing would ever begin one.
    """
    assert draft.service is not None
    if draft.has_update is None:
        draft.has_update = (
            draft.service.update_status is not None
            or bool(draft.stale)
            or any(_is_to_be_updated(draft, tasks) for tasks in draft.slots().values())
        )
    return draft.has_update


def _is_to_be_updated(draft: Draft, tasks: list[Task]) -> bool:
    newest = tasks[-1]
    if not is_dirty(draft, newest):
        return False
    return any(map(is_wanted, tasks)) or is_replaced(newest, draft.policy_of(newest))


def version_after(draft: Draft, newest: Task) -> int:
    """Return the version of the spec for a slot's next task; 0 means the present one."""
    is_present = _is_renewed(draft, newest) or not is_dirty(draft, newest)
    return 0 if is_present else choose_kept_version(draft, newest)


def succeed(draft: Draft, slot: Slot, tasks: list[Task]) -> None:
    """Give a vacant slot its next task, with a delay if the one before ended without being stopped.

    If the task before ran, the next one is created at once, and its node prepares the container
    during the delay. If it never ran, the next one is created after the delay, because its
    preparation is likely to fail at once as well.
    """
    assert draft.service is not None
    if not draft.has_room():
        draft.waiting.add(slot)
        return
    newest = _find_last(draft, tasks)
    not_before = 0.0
    is_renewed = _is_renewed(draft, newest)
    if is_renewed:
        pass
    elif is_ended_by_itself(newest):
        policy = draft.policy_of(newest)
        delay = restart_delay_seconds(newest, policy)
        not_before = draft.times.begin(newest.status.timestamp) + delay
        if not newest.status.running_at and not_before > draft.now:
            draft.waiting.add(slot)
            draft.wake(not_before)
            return
    elif (end := draft.times.end(newest.created_at, newest.not_before)) > draft.now:
        # The task was still in its delay when it lost its node. Its successor waits for the rest.
        not_before = end
    draft.create(
        slot,
        after=newest,
        desired=TaskState.READY,
        not_before=not_before,
        spec_version=version_after(draft, newest),
        is_tentative=(is_renewed or newest.is_tentative)
        and is_active(draft.service)
        and needs_tentative_successor(draft, newest),
    )


def release(draft: Draft) -> None:
    """Start the READY tasks whose delay is over and whose slot has no other task that runs.

    That includes tasks which are being removed, because the slot was removed and has been added
    again. With start-first a task does not wait for others. A restart also waits for the services
    that this one needs (`dependencies.py`).
    """
    assert draft.service is not None
    start_first = not _runs_once(draft) and is_start_first(draft.service)
    leaving = {
        slot_of(task)
        for task in draft.tasks()
        if task.desired_state is TaskState.REMOVE and not draft.is_gone(task)
    }
    for slot, tasks in draft.slots().items():
        for position, task in enumerate(tasks):
            if task.desired_state is not TaskState.READY:
                continue
            not_before = draft.times.end(task.created_at, task.not_before)
            if not_before > draft.now:
                draft.wake(not_before)
                continue
            if (
                draft.obstacle
                and draft.obstacle.holds(task)
                and task.attempts
                and task.attempts.restarts
            ):
                draft.explain(task, draft.obstacle.reason)
                if draft.obstacle.until is not None:
                    draft.wake(draft.obstacle.until)
                continue
            is_free = slot not in leaving and not any(
                _is_awaited(draft, t) for t in tasks[:position]
            )
            if task.is_tentative:
                _release_preflight(draft, task, is_free=is_free)
            elif start_first or is_free:
                draft.release(task)


def _release_preflight(draft: Draft, task: Task, *, is_free: bool) -> None:
    """Start a prepared task. Unless versions may overlap, its slot has no way back from then on."""
    assert draft.service is not None
    is_prepared = task.status.state is TaskState.READY
    if not is_prepared or draft.has_new_verdict or find_predecessor(draft, task):
        return
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    may_overlap = is_start_first(draft.service) and not has_given_way(incumbent)
    if is_free or may_overlap:
        draft.set_tentative(task, is_tentative=may_overlap)
        draft.release(task)


def _is_awaited(draft: Draft, task: Task) -> bool:
    """Tell whether the next task of a slot has to wait until this one has ended.

    A task on a host that shuts down gets no traffic any more, so its successor starts at once,
    unless the two must never run together.
    """
    assert draft.service is not None
    if draft.is_gone(task):
        return False
    is_exclusive = _runs_once(draft) or has_lone_volume(draft.service)
    return is_exclusive or task.node_id not in draft.nodes.departing
