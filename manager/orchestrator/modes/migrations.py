"""Decides whether a run may be interrupted. Pure.

A migration that is stopped halfway can leave a lock row or half a schema behind. So the next run, a
rollback and whatever awaits them wait until it has ended. Only a timeout that the user has set
limits that wait.
"""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.store.tasks.completion import is_server
from proto.objects import StopReason, Task, WaitKind
from proto.services.choices import UPDATE_TIMEOUT
from proto.services.waits import Blocks, await_task, make_wait
from proto.states import TaskState


def end_run(draft: Draft, task: Task) -> None:
    """Stop a task of an earlier run, unless it is a migration that may still finish."""
    service = draft.state.service
    assert service is not None
    labels = service.spec.labels
    seconds = UPDATE_TIMEOUT.of(labels) if UPDATE_TIMEOUT.label in labels else 0.0
    until = draft.times.begin(service.updated_at) + seconds if seconds else None
    if _is_migrating(draft, task) and (until is None or until > draft.now):
        draft.wait(make_wait(WaitKind.MIGRATION, Blocks.STOP, await_task(task), until=until), task)
    else:
        draft.stop(task, StopReason.RUN_OVER)


def _is_migrating(draft: Draft, task: Task) -> bool:
    """Count a task that may start too, since its node may not have reported that yet."""
    service, view = draft.state.service, draft.context.view
    assert service is not None
    has_begun = task.desired_state is TaskState.RUNNING and task.status.state >= TaskState.READY
    if not has_begun or not service.is_one_off or view is None:
        return False
    return not is_server(view, service)
