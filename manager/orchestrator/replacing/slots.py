"""Restarts: gives vacant slots their next tasks, and starts prepared ones. Pure.

Each open slot is in one of three states:

* *runnable*: it has a *wanted* task, one with the desired state READY or RUNNING;
* *finished*: it has no wanted task, and according to the restart policy no other follows;
* *vacant*: it has no wanted task, and another is to follow.
"""

from __future__ import annotations

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing import phases
from manager.orchestrator.replacing.procedure import advance, replace_task
from manager.orchestrator.replacing.serving import (
    find_incumbent,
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
from manager.store.services.overlap import has_exclusive_volume
from manager.store.tasks.slots import Slot, is_wanted, slot_of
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
            if delayed := phases.read_delay(draft, task):
                advance(draft, delayed)
            elif wait and holds_start(wait, task):
                if Blocks.PLACE in wait.blocks:  # Otherwise it is being prepared meanwhile.
                    draft.show_wait(task, wait)
                draft.wait(wait, task)
            else:
                awaited = (old for old in tasks[:position] if _is_awaited(draft, old))
                old = leaving.get(slot) or next(awaited, None)
                if ready := phases.read_ready(draft, task, old, may_overlap=start_first):
                    advance(draft, ready)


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
