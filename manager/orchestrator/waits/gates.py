"""Decides which of a service's waits hold a task that has no node yet. Pure.

A *gate* is the wait of an update for a migration. It also holds new replicas and restarts of the
new version, since no new code may start before the migration has completed.
"""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import has_had_node, is_over
from manager.orchestrator.rollout import is_dirty, is_rollback
from manager.store.tasks.slots import slot_of
from proto.objects import Task, UpdateCause, WaitKind
from proto.services.causes import read_update_cause
from proto.services.dependencies import Condition, dependencies_of
from proto.services.waits import Blocks, Wait, await_task, make_wait
from proto.states import TaskState

LOST_RUN_SECONDS = 300.0
"""How long a run is not repeated elsewhere after its node was marked down."""


def holds_placement(wait: Wait, task: Task) -> bool:
    """Tell whether the wait of all tasks keeps this one from a node, where it might start."""
    may_prepare = Blocks.PLACE not in wait.blocks and task.desired_state is TaskState.READY
    return wait.holds(task) and not may_prepare


def holds_start(wait: Wait, task: Task) -> bool:
    """Tell whether it keeps a READY task from starting; others are held by their placement."""
    is_restart = task.attempts is not None and task.attempts.restarts > 0
    return wait.holds(task) and (is_restart or wait.kind is WaitKind.REMOVED_SERVICE)


def find_task_wait(draft: Draft, task: Task) -> Wait | None:
    """Return what keeps this task from a node, apart from what all tasks wait for."""
    if draft.waits.gate and is_gated(draft, task):
        return draft.waits.gate
    if is_abandoned(draft, task):
        return make_wait(WaitKind.PRESENT_VERSION, Blocks.PLACE)
    pin = draft.get_pin(task.spec_version)
    return (pin and pin.wait) or draft.waits.of_task.get(task.id) or find_lost_run(draft, task)


def find_gate(draft: Draft, obstacle: Wait | None) -> Wait | None:
    """Return an update's wait if all tasks of the new version wait for it, also new replicas.

    A gate holds neither a version that has already started, nor a rollback or a resumed update.
    """
    service = draft.service
    if obstacle is None or not obstacle.is_gate or service is None:
        return None
    if is_rollback(service) or read_update_cause(service.update_status) is UpdateCause.RESUMED:
        return None
    placed = filter(has_had_node, draft.state.tasks)
    newest = max(placed, key=lambda task: (task.created_at, task.id), default=None)
    return obstacle if newest is None or draft.versions.is_stale(newest.spec_version) else None


def is_gated(draft: Draft, task: Task) -> bool:
    """Tell whether a gate holds a task: one of the new version, or of one that never started."""
    assert draft.service is not None
    if draft.is_present(task):
        return True
    if task.spec_version <= draft.service.served_version:
        return False
    return task.spec_version not in draft.versions.placed


def is_abandoned(draft: Draft, task: Task) -> bool:
    """Tell whether a task's version had a gate, and was replaced before it ever started.

    The present version may have no gate, but that task's migration may still not have run.
    """
    if draft.rules.is_job or draft.is_present(task) or not is_dirty(draft, task):
        return False
    conditions = dependencies_of(draft.spec_of(task).labels).values()
    return Condition.COMPLETED in conditions and is_gated(draft, task)


def find_lost_run(draft: Draft, task: Task) -> Wait | None:
    """Return the wait of a one-off task while the same run may go on behind a cut link."""
    if draft.service is None or not draft.service.is_one_off:
        return None
    for row in draft.former(slot_of(task)):
        is_lost = row.node_id in draft.nodes.down and not is_over(row)
        if is_lost and row.spec_version == task.spec_version:
            until = draft.times.begin(draft.nodes.by_id[row.node_id].down_since) + LOST_RUN_SECONDS
            if until > draft.now:
                draft.wake(until)
                draft.is_short = True
                detail = f"{LOST_RUN_SECONDS:.0f}"
                return make_wait(
                    WaitKind.LOST_RUN, Blocks.PLACE, await_task(row), detail=detail, until=until
                )
    return None
