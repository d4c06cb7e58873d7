"""Decides whether an update has failed, and pauses it or rolls it back. Pure.

A task of the present spec has *failed* if it ends within the update's `monitor` time, before it
runs, or before its version has answered any of its requests. An update that would be rolled back
waits instead while a service that it needs is down, and tries again.
"""

from __future__ import annotations

from itertools import chain
from math import inf

from msgspec.structs import replace

from manager.health.judge import has_ended_early
from manager.health.probation import PROBATION_SECONDS, lacks_dependency
from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.serving import is_preflight
from manager.orchestrator.rollout import (
    config_of,
    get_monitor_seconds,
    is_of_this_update,
    is_unanswered,
)
from manager.orchestrator.updates.status import get_status, read_report, set_state
from manager.store.database_changes import has_outgrown_previous
from manager.store.tasks.slots import slot_of
from manager.store.tasks.spec_versions import has_served, is_revertible
from proto.objects import Service, Task, UpdateCause, UpdateState
from proto.services.causes import has_failed_to_start
from proto.services.choices import UPDATE_TIMEOUT
from proto.states import TaskState

_FAILURES = frozenset({TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE})


def is_failure(draft: Draft, task: Task) -> bool:
    """Tell whether a task was created by the service's present update and has failed."""
    if task.status.state not in _FAILURES:
        return False
    service = draft.service
    assert service is not None
    if not is_of_this_update(draft, task) or not draft.is_present(task):
        return False
    return has_ended_early(
        service, task, inf if is_unanswered(draft) else get_monitor_seconds(service)
    )


def list_failures(draft: Draft) -> list[Task]:
    """Return the failed tasks of this update, oldest first."""
    tasks = chain(draft.tasks(), draft.troubled())
    failed = [task for task in tasks if task.status.state in _FAILURES and is_failure(draft, task)]
    assert draft.service is not None
    if failed and (until := find_end_of_excuses(draft.service)) > draft.now:
        draft.wake(until)
        failed = [task for task in failed if not _is_excused(draft, task)]
    return sorted(failed, key=lambda task: (task.created_at, task.id))


def find_end_of_excuses(service: Service) -> float:
    """Return until when a dependency that is down excuses failures; 0 if no rollback is near."""
    status = service.update_status
    if status is None or status.state is not UpdateState.UPDATING:
        return 0.0
    would_return = config_of(service).failure_action == "rollback" or is_revertible(service)
    seconds = UPDATE_TIMEOUT.of(service.spec.labels) or PROBATION_SECONDS
    return (status.started_at or 0.0) + seconds if would_return else 0.0


def _is_excused(draft: Draft, task: Task) -> bool:
    view = draft.context.view
    assert draft.service is not None
    if view is None or task.status.state is TaskState.REJECTED or has_failed_to_start(task.status):
        return False
    return lacks_dependency(view, draft.service, task.status.running_at or task.created_at)


def stop_if_failed(draft: Draft, failed: list[Task], stuck: list[Task], slot_count: int) -> bool:
    """Pause or roll back an update of which too many tasks have failed or are stuck; tell if so."""
    service, status = draft.service, get_status(draft)
    assert service is not None
    config = config_of(service)
    if not (failed or stuck or status.failure) or config.failure_action == "continue":
        return False
    slots = set(map(slot_of, (*failed, *stuck)))
    if not status.failure and len(slots) / max(slot_count, 1) <= config.max_failure_ratio:
        return False
    cause, detail = _find_cause(draft, failed, stuck)
    if status.state is UpdateState.ROLLBACK_STARTED:
        set_state(draft, UpdateState.ROLLBACK_PAUSED, cause, detail)
    elif service.previous_spec and _goes_back(draft, service):
        draft.service = replace(
            service,
            spec=service.previous_spec,
            spec_version=service.previous_spec_version,
            previous_spec=None,
            previous_spec_version=0,
            registry_auth=service.previous_registry_auth,
            previous_registry_auth=None,
            deployed_contents={},
        )
        set_state(draft, UpdateState.ROLLBACK_STARTED, cause, detail)
    else:
        set_state(draft, UpdateState.PAUSED, cause, detail)
    return True


def _goes_back(draft: Draft, service: Service) -> bool:
    view = draft.context.view
    if view is not None and has_outgrown_previous(view, service):
        return False
    return config_of(service).failure_action == "rollback" or _reverts(draft)


def _reverts(draft: Draft) -> bool:
    """Tell whether a version that its deployment has put on trial has never worked."""
    service, status = draft.service, get_status(draft)
    assert service is not None
    tasks = [t for t in chain(draft.tasks(), draft.closed.quiet.values()) if draft.is_present(t)]
    # A version that has never run, as when its files cannot be delivered, has changed no data.
    tried = [task.status for task in tasks if task.status.state >= TaskState.STARTING]
    has_run = not (tried and all(map(has_failed_to_start, tried)))
    if not is_revertible(service, has_run=has_run) or not status.is_first_batch:
        return False
    view, has_waited = draft.context.view, 0 < find_end_of_excuses(service) <= draft.now
    if has_waited and view is not None and lacks_dependency(view, service, draft.now):
        return False
    if status.failure or is_unanswered(draft):
        return True  # Its tasks have outlived their monitoring time, which then proves nothing.
    return not any(has_served(service, task, draft.now) for task in tasks)


def _find_cause(draft: Draft, failed: list[Task], stuck: list[Task]) -> tuple[UpdateCause, str]:
    assert draft.service is not None
    if failure := get_status(draft).failure:
        has_crashed = read_report(draft).cause is UpdateCause.TASK_FAILED
        return UpdateCause.TASK_FAILED if has_crashed else UpdateCause.REQUESTS_FAILED, failure
    if failed:
        detail = f"failure or early termination of task {failed[0].id}"
        if failed[0].status.state is TaskState.REJECTED and failed[0].status.err:
            detail += f": {failed[0].status.err}"
        return UpdateCause.TASK_FAILED, detail
    first = min(stuck, key=lambda task: (task.created_at, task.id))
    reason = first.status.err or f"it is {first.status.state.name.lower()}"
    is_unprepared = is_preflight(first) and first.status.state < TaskState.READY
    if first.desired_state is TaskState.READY and not is_unprepared:
        reason = "the previous task has not stopped"
    seconds = UPDATE_TIMEOUT.of(draft.service.spec.labels)
    return UpdateCause.TASK_STUCK, f"task {first.id} did not start within {seconds:g} s: {reason}"
