"""Decides whether a task that may no longer use its node is replaced start-first. Pure."""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.moving import may_overlap
from manager.orchestrator.replacing.procedure import find_later_attempt, replace_task
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import is_dirty, is_start_first
from manager.store.taskslots import is_wanted, slot_of
from proto.objects import Task


def await_successor(draft: Draft, task: Task) -> bool:
    """Start or watch the successor of a task that has to leave; tell whether the task runs on."""
    if not may_overlap(draft, task) or is_dirty(draft, task) or _shares_files(draft):
        return False
    slot, attempt = slot_of(task), find_later_attempt(draft, task)
    if attempt is None and any(is_wanted(row) and row.id != task.id for row in draft.rows(slot)):
        return False  # The task that this one was to replace still runs.
    phase = replace_task(draft, Method.EVICT, task, attempt)
    if runs_on := phase in {Phase.DUE, Phase.POSTPONED, Phase.STARTING}:
        draft.evicting.add(slot)
    return runs_on


def _shares_files(draft: Draft) -> bool:
    """Tell whether two tasks could write to the same files without their user's consent."""
    assert draft.service is not None
    mounts = draft.service.spec.task.container.mounts
    is_writing = any(mount.keeps_writes for mount in mounts)
    return is_writing and not is_start_first(draft.service)
