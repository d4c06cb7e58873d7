"""The task reaper: deletes the rows of ended tasks that are not needed any more.

A slot keeps `history_limit` tasks, including the one that runs (`--task-history-limit`, by default
5). The counts of restarts do not depend on these rows (`Attempts`). During an update each slot also
keeps its newest failure, since the update counts the slots that have failed. The first failure of
a series is deleted last, because later tasks often fail only on what it has left behind.

The row of a task that is to be removed is deleted once the task has ended or if it was never
assigned. Its node removes the container when the row is gone. When a node is removed from the
cluster, the ended tasks of global services there are deleted, since no other task will follow them.
Source: swarmkit manager/orchestrator/taskreaper.
"""

from __future__ import annotations

from collections.abc import Sequence

from manager.orchestrator.draft import Draft
from manager.orchestrator.jobs.runs import Window, windows_of
from manager.orchestrator.plan import is_over
from manager.orchestrator.replacing.serving import find_incumbent
from manager.orchestrator.rollout import is_active
from manager.orchestrator.updates.verdict import is_failure
from manager.store.tasks.slots import is_wanted
from proto.objects import Task, is_job
from proto.services.restarts import STABLE_SECONDS
from proto.states import TaskState

_FAILED = frozenset({TaskState.FAILED, TaskState.REJECTED})
_SERIES_HISTORY_MIN = 3
"""A shorter history has room only for the present task and the one before it."""


def reap(draft: Draft, *, history_limit: int) -> None:
    """Delete the tasks that are not needed any more; a negative limit keeps the whole history."""
    for task in draft.tasks():
        is_useless = task.desired_state is TaskState.REMOVE or _is_slot_gone(draft, task)
        if is_useless and is_over(task):
            draft.delete(task)
    if history_limit < 0:
        return
    service = draft.service
    windows = windows_of(service) if service is not None and is_job(service.spec.mode) else ()
    for tasks in draft.slots().values():
        surplus = len(tasks) - history_limit
        if surplus <= 0:
            continue
        kept = (
            tasks[-1],
            find_incumbent(tasks),
            _newest_attempt(draft, tasks),
            _newest_failure(draft, tasks),
            _completion(tasks, windows),
        )
        for task in _order_deletions(tasks) if history_limit >= _SERIES_HISTORY_MIN else tasks:
            if surplus <= 0:
                break
            if not is_wanted(task) and is_over(task) and task not in kept:
                draft.delete(task)
                surplus -= 1


def list_failure_series(tasks: Sequence[Task]) -> list[Task]:
    """Return the latest failures in a row of one version; both lists are of a slot, oldest first.

    A task that had run for a while before it failed begins a series.
    """
    series: list[Task] = []
    for task in reversed(tasks):
        status = task.status
        if series and task.spec_version != series[0].spec_version:
            continue
        if status.state in _FAILED:
            series.append(task)
            if 0 < status.running_at <= status.timestamp - STABLE_SECONDS:
                break
        elif series:
            break
    return series[::-1]


def _order_deletions(tasks: list[Task]) -> list[Task]:
    series = list_failure_series(tasks)
    return sorted(tasks, key=lambda task: task is series[0]) if series[1:] else tasks


def _is_slot_gone(draft: Draft, task: Task) -> bool:
    return not task.slot and task.node_id not in draft.nodes.by_id


def _newest_attempt(draft: Draft, tasks: list[Task]) -> Task | None:
    """Return the newest task of the present spec, from which an update computes restart delays."""
    if draft.service is None:
        return None
    return next((task for task in reversed(tasks) if draft.is_present(task)), None)


def _completion(tasks: list[Task], windows: Sequence[Window]) -> Task | None:
    """Return the task that has completed a job's slot, which would run again without it."""
    if not windows:
        return None
    completed = (t for t in tasks if t.status.state is TaskState.COMPLETE)
    return next((t for t in completed if any(one.has_task(t) for one in windows)), None)


def _newest_failure(draft: Draft, tasks: list[Task]) -> Task | None:
    service = draft.service
    if service is None or not is_active(service):
        return None
    return next((task for task in reversed(tasks) if is_failure(draft, task)), None)
