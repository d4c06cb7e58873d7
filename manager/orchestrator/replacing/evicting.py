"""Decides whether a task that may no longer use its node is replaced start-first. Pure."""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.moving import is_movable
from manager.orchestrator.replacing.procedure import find_later_attempt, replace_task
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import is_dirty, is_rollback
from manager.store.services.overlap import may_evict_first
from manager.store.tasks.slots import is_wanted, slot_of
from proto.objects import Task


def await_successor(draft: Draft, task: Task) -> bool:
    """Start or watch the successor of a task that has to leave; tell whether the task runs on."""
    service = draft.service
    assert service is not None
    may_overlap = may_evict_first(service.spec, is_rollback=is_rollback(service))
    if not may_overlap or not is_movable(draft, task) or is_dirty(draft, task):
        return False
    slot, attempt = slot_of(task), find_later_attempt(draft, task)
    if attempt is None and any(is_wanted(row) and row.id != task.id for row in draft.rows(slot)):
        return False  # The task that this one was to replace still runs.
    phase = replace_task(draft, Method.EVICT, task, attempt)
    if runs_on := phase in {Phase.DUE, Phase.POSTPONED, Phase.STARTING}:
        draft.evicting.add(slot)
    return runs_on
