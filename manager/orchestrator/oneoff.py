"""Runs one-off services, and keeps new code from starting before they have completed. Pure.

A one-off service keeps its mode, but has no rolling update: like a job, it stops the tasks of an
earlier version and begins again. So only its restart policy decides when it has failed.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.dependencies import Obstacle
from manager.orchestrator.draft import Draft
from manager.orchestrator.modes import Mode
from manager.orchestrator.plan import Slot, is_wanted, slot_of
from manager.orchestrator.swap import swap
from manager.orchestrator.update import is_dirty
from proto.objects import UpdateState
from proto.restarts import is_replaced
from proto.states import TaskState
from proto.updates import UPDATE_RESUMED


def run_one_off(draft: Draft, mode: Mode) -> None:
    """Stop the tasks of earlier runs, and fill the slots unless the present run is skipped."""
    service = draft.service
    assert service is not None
    for slot in (*draft.stale, *(draft.quiet if service.is_skipped else ())):
        draft.open(slot)
    done = _list_completed(draft)
    for slot in sorted(done):
        draft.open(slot)
    for task in filter(is_wanted, draft.tasks()):
        if slot_of(task) in done:
            # A task that was given up with its node has completed all the same.
            draft.want(task, TaskState.REMOVE)
        elif service.is_skipped or is_dirty(draft, task):
            is_unknown = task.status.state < TaskState.ASSIGNED
            draft.want(task, TaskState.REMOVE if is_unknown else TaskState.SHUTDOWN)
    status = service.update_status
    if status is not None and (status.state.is_active or status.state.is_paused):
        done = UpdateState.ROLLBACK_COMPLETED
        ended = replace(status, state=done, completed_at=draft.now, message="rollback completed")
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


def find_gate(draft: Draft, obstacle: Obstacle | None) -> Obstacle | None:
    """Return what all tasks of a service's new version wait for, also new replicas.

    A gate holds neither a version that has already started, nor a rollback or a resumed update.
    """
    if obstacle is None or not obstacle.is_gate or draft.service is None:
        return None
    status = draft.service.update_status
    if status and (status.state.is_rollback or status.message.startswith(UPDATE_RESUMED)):
        return None
    placed = (task for task in draft.state.tasks if task.status.state >= TaskState.ASSIGNED)
    newest = max(placed, key=lambda task: (task.created_at, task.id), default=None)
    return obstacle if newest is None or draft.versions.is_stale(newest.spec_version) else None
