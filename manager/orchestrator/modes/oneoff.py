"""Runs one-off services, such as migrations. Pure.

A one-off service keeps its mode, but has no rolling update: like a job, it ends the run of an
earlier version and begins again. So only its restart policy decides when it has failed.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.modes import Mode
from manager.orchestrator.modes.migrations import end_run
from manager.orchestrator.rollout import is_dirty
from manager.orchestrator.updates.swap import swap
from manager.store.tasks.slots import Slot, is_wanted, slot_of
from proto.objects import StopReason, UpdateCause, UpdateReport, UpdateState
from proto.services.restarts import is_replaced
from proto.services.updatereports import with_report
from proto.states import TaskState


def run_one_off(draft: Draft, mode: Mode) -> None:
    """Stop the tasks of earlier runs, and fill the slots unless the present run is skipped."""
    service = draft.service
    assert service is not None
    for slot in (*draft.closed.stale, *(draft.closed.quiet if service.is_skipped else ())):
        draft.open(slot)
    done = _list_completed(draft)
    for slot in sorted(done):
        draft.open(slot)
    for task in filter(is_wanted, draft.tasks()):
        if slot_of(task) in done:
            # A task that was given up with its node has completed all the same.
            draft.stop(task, StopReason.COMPLETED)
        elif service.is_skipped or is_dirty(draft, task):
            end_run(draft, task)
    status = service.update_status
    if status is not None and (status.state.is_active or status.state.is_paused):
        ended = replace(status, state=UpdateState.ROLLBACK_COMPLETED, completed_at=draft.now)
        ended = with_report(ended, UpdateReport(cause=UpdateCause.COMPLETED))
        draft.service = replace(service, update_status=ended if status.state.is_rollback else None)
    if not service.is_skipped:
        mode.fill(draft)
        swap(draft)


def _list_completed(draft: Draft) -> set[Slot]:
    return {
        slot_of(task)
        for task in (*draft.tasks(), *draft.troubled())
        if task.status.state is TaskState.COMPLETE and not is_dirty(draft, task)
        if task.desired_state is TaskState.SHUTDOWN
        if not is_replaced(task, draft.policy_of(task))
    }
