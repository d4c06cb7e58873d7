"""Runs one-off services, and keeps new code from starting before they have completed. Pure.

A one-off service keeps its mode, but has no rolling update: like a job, it stops the tasks of an
earlier version and begins again. So only its restart policy decides when it has failed.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.dependencies import Obstacle
from manager.orchestrator.draft import Draft
from manager.orchestrator.modes import Mode
from manager.orchestrator.plan import Slot, has_had_node, is_over, is_wanted, slot_of
from manager.orchestrator.swap import swap
from manager.orchestrator.update import is_dirty
from proto.objects import Task, UpdateState
from proto.services.dependencies import Condition, dependencies_of
from proto.services.restarts import is_replaced
from proto.services.updates import UPDATE_RESUMED
from proto.states import TaskState

LOST_RUN_SECONDS = 300.0
"""How long a run is not repeated elsewhere after its node was marked down."""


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
        state = UpdateState.ROLLBACK_COMPLETED
        ended = replace(status, state=state, completed_at=draft.now, message="rollback completed")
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


def explain_lost_run(draft: Draft, task: Task) -> str:
    """Return why a one-off task waits if the same run may go on behind a cut link; else ""."""
    if draft.service is None or not draft.service.is_one_off:
        return ""
    for row in draft.former(slot_of(task)):
        is_lost = row.node_id in draft.nodes.down and not is_over(row)
        if is_lost and row.spec_version == task.spec_version:
            until = draft.times.begin(draft.nodes.by_id[row.node_id].down_since) + LOST_RUN_SECONDS
            if until > draft.now:
                draft.wake(until)
                draft.is_short = True
                return f"waiting up to {LOST_RUN_SECONDS:.0f} s for the node of task {row.id}"
    return ""


def find_gate(draft: Draft, obstacle: Obstacle | None) -> Obstacle | None:
    """Return what all tasks of a service's new version wait for, also new replicas.

    A gate holds neither a version that has already started, nor a rollback or a resumed update.
    """
    if obstacle is None or not obstacle.is_gate or draft.service is None:
        return None
    status = draft.service.update_status
    if status and (status.state.is_rollback or status.message.startswith(UPDATE_RESUMED)):
        return None
    placed = filter(has_had_node, draft.state.tasks)
    newest = max(placed, key=lambda task: (task.created_at, task.id), default=None)
    return obstacle if newest is None or draft.versions.is_stale(newest.spec_version) else None


def is_gated(draft: Draft, task: Task) -> bool:
    """Tell whether a gate holds a task: one of the new version, or of one that never started."""
    assert draft.service is not None
    if draft.is_present(task):
        return True
    if not draft.keeps_serving or task.spec_version <= draft.service.served_version:
        return False
    if draft.placed_versions is None:
        draft.placed_versions = {t.spec_version for t in draft.state.tasks if has_had_node(t)}
    return task.spec_version not in draft.placed_versions


def is_abandoned(draft: Draft, task: Task) -> bool:
    """Tell whether a task's version had a gate, and was replaced before it ever started.

    The present version may have no gate, but that task's migration may still not have run.
    """
    if draft.rules.is_job or draft.is_present(task) or not is_dirty(draft, task):
        return False
    conditions = dependencies_of(draft.spec_of(task).labels).values()
    return Condition.COMPLETED in conditions and is_gated(draft, task)
