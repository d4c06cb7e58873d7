"""Restarts: gives vacant slots their next tasks, and starts prepared ones. Pure.

Each open slot is in one of three states:

* *runnable*: it has a *wanted* task, one with the desired state READY or RUNNING;
* *finished*: it has no wanted task, and according to the restart policy no other follows;
* *vacant*: it has no wanted task, and another is to follow.
"""

from __future__ import annotations

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.giving_way import has_given_way
from manager.orchestrator.replacing.procedure import Replacement, advance, replace_task
from manager.orchestrator.replacing.serving import (
    find_incumbent,
    find_predecessor,
    is_renewed,
    outlasts_attempt,
)
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import (
    is_dirty,
    is_paused,
    is_start_first,
    runs_once,
)
from manager.orchestrator.waits.gates import holds_start
from manager.store.overlap import has_exclusive_volume
from manager.store.taskslots import Slot, is_wanted, slot_of
from proto.objects import Task
from proto.services.restarts import is_replaced
from proto.services.waits import Blocks
from proto.states import TaskState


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
        elif is_renewed(draft, newest) or is_replaced(newest, draft.policy_of(newest)):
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


def succeed(draft: Draft, slot: Slot, tasks: list[Task]) -> None:
    """Give a vacant slot its next task, now or in a later pass."""
    if replace_task(draft, Method.RESTART, _find_last(draft, tasks)) is not Phase.DUE:
        draft.waiting.add(slot)


def release(draft: Draft) -> None:
    """Start the READY tasks whose delay is over and whose slot has no other task that runs.

    That includes tasks which are being removed, because the slot was removed and has been added
    again. With start-first a task does not wait for others. A restart also waits for the services
    that this one needs.
    """
    assert draft.service is not None
    start_first = not runs_once(draft) and is_start_first(draft.service)
    leaving = {
        slot_of(task): task
        for task in draft.tasks()
        if task.desired_state is TaskState.REMOVE and not draft.is_gone(task)
    }
    wait = draft.waits.start
    for slot, tasks in draft.slots().items():
        for position, task in enumerate(tasks):
            if task.desired_state is not TaskState.READY:
                continue
            not_before = draft.times.end(task.created_at, task.not_before)
            if not_before > draft.now:
                advance(
                    draft, Replacement(Method.RESTART, Phase.BACKING_OFF, None, task, not_before)
                )
            elif wait and holds_start(draft, wait, task):
                if Blocks.PLACE in wait.blocks:  # Otherwise it is being prepared meanwhile.
                    draft.show_wait(task, wait)
                draft.wait(wait, task)
            else:
                awaited = (old for old in tasks[:position] if _is_awaited(draft, old))
                old = leaving.get(slot) or next(awaited, None)
                if task.is_tentative:
                    _release_preflight(draft, task, old)
                else:
                    phase = Phase.CLEARED if start_first or old is None else Phase.STOPPING
                    advance(draft, Replacement(Method.RESTART, phase, old, task))


def _release_preflight(draft: Draft, task: Task, old: Task | None) -> None:
    """Start a prepared task. Unless versions may overlap, its slot has no way back from then on."""
    assert draft.service is not None
    is_prepared = task.status.state is TaskState.READY
    if not is_prepared or draft.has_new_verdict or find_predecessor(draft, task):
        return
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    if is_start_first(draft.service) and not has_given_way(incumbent):
        advance(draft, Replacement(Method.START_FIRST, Phase.CLEARED, old, task))
    else:
        phase = Phase.CLEARED if old is None else Phase.STOPPING
        advance(draft, Replacement(Method.PREPARE_FIRST, phase, old, task))


def _is_awaited(draft: Draft, task: Task) -> bool:
    """Tell whether the next task of a slot has to wait until this one has ended.

    A task on a host that shuts down gets no traffic any more, so its successor starts at once,
    unless the two must never run together.
    """
    assert draft.service is not None
    if draft.is_gone(task):
        return False
    is_exclusive = runs_once(draft) or has_exclusive_volume(draft.service.spec.task)
    return is_exclusive or task.node_id not in draft.nodes.departing
