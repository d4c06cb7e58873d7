"""Tells which task stands for a slot's version while an update is unfinished. Pure.

The successor of a working task is *tentative* until it takes the slot over. The newest task that
is not tentative is the slot's *incumbent*, and a paused update keeps the slot at its version.

A tentative task with the desired state READY is a *preflight*: it gets a node, which fetches its
image and creates its container, but it does not start. `handover.py` takes the next steps.
"""

from __future__ import annotations

from collections.abc import Sequence

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import is_wanted, slot_of
from manager.store.history import has_served
from proto.objects import Task
from proto.states import TaskState


def find_incumbent(rows: Sequence[Task]) -> Task:
    """Return the task that stands for a slot's version, given its tasks from old to new."""
    return next((task for task in reversed(rows) if not task.is_tentative), rows[-1])


def is_preflight(task: Task) -> bool:
    """Tell whether a task is prepared to show that it can take the place of a working one."""
    return task.is_tentative and task.desired_state is TaskState.READY


def find_predecessor(draft: Draft, task: Task) -> Task | None:
    """Return the other wanted task in the slot of a tentative one."""
    rows = draft.rows(slot_of(task))
    return next((row for row in rows if is_wanted(row) and row.id != task.id), None)


def needs_tentative_successor(draft: Draft, task: Task) -> bool:
    """Tell whether a task's slot has a working version, which a failed update must not take."""
    service = draft.service
    assert service is not None
    if not draft.keeps_serving or draft.rules.is_job or service.is_one_off:
        return False
    return (
        task.is_tentative
        or task.status.state is TaskState.RUNNING
        or task.spec_version == service.served_version
        or has_served(service, task, draft.now)
    )


def is_spare(draft: Draft, task: Task) -> bool:
    """Tell whether a task finds no node, and the update has not taken one from its slot."""
    if not draft.keeps_serving or task.status.state >= TaskState.ASSIGNED or not task.status.err:
        return False
    if not task.is_tentative:
        return True
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    is_lost = incumbent.node_id not in draft.nodes.keeping and not is_wanted(incumbent)
    return is_lost or incumbent.status.state < TaskState.ASSIGNED
