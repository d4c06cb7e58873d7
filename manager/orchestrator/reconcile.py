"""Reconciles the tasks of one service with its spec. Pure.

The parts come in this order:

1. `orphan` ends the tasks of removed nodes.
2. `retire` gives up tasks that have ended or may not stay on their node.
3. The mode's strategy adds, fills and removes slots.
4. `swap` gives running tasks new contents of their secrets and configs, if the service wants that.
5. `update` replaces tasks that were created from an older spec; `handover` has the steps by
   which a new task takes the place of a working one.
6. `release` starts tasks that waited for a delay, or for the task before them to end.
7. `reap` deletes rows that are not needed any more.

The result depends only on the present state, not on the event that led to the pass. So there is no
other code for the start of a leader.
"""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.orchestrator.modes import Mode
from manager.orchestrator.modes.oneoff import run_one_off
from manager.orchestrator.reaper import reap
from manager.orchestrator.replacing.handover import (
    hand_over,
    mark_failed_attempts,
    review_tentative,
)
from manager.orchestrator.replacing.retire import orphan, retire
from manager.orchestrator.replacing.slots import release
from manager.orchestrator.replacing.sparing import spare_last_tasks
from manager.orchestrator.updates.swap import swap
from manager.orchestrator.updates.update import update
from proto.objects import StopReason


def reconcile(draft: Draft, mode: Mode | None, *, history_limit: int) -> None:
    """Reconcile the tasks in `draft`; `step` then places those that are PENDING.

    `mode` is the strategy for the service's mode; None if the service was removed.
    """
    orphan(draft)
    if mode is None:
        for task in draft.tasks():
            if wait := draft.waits.of_task.get(task.id):
                draft.wait(wait, task)
            else:
                draft.stop(task, StopReason.SERVICE_REMOVED)
    elif draft.service is not None and draft.service.is_one_off:
        retire(draft)
        run_one_off(draft, mode)
        release(draft)
    else:
        mark_failed_attempts(draft)
        retire(draft)
        review_tentative(draft)
        mode.fill(draft)
        if not mode.is_job:
            swap(draft)
            update(draft)
            hand_over(draft)
            spare_last_tasks(draft)
        release(draft)
    reap(draft, history_limit=history_limit)
