"""What all parts of a pass ask about a service's update: its settings, state and tasks. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.store.services.overlap import starts_first
from proto.objects import NANOSECONDS, Service, Task, UpdateConfig
from proto.routing.routes import route_labels
from proto.services.choices import MAX_ERROR_RISE, has_canary
from proto.services.defaultorder import has_default_order
from proto.services.updatesteps import UpdateStep, update_steps
from proto.sessions.spread import return_seconds
from scheduler import must_be_replaced

DOUBT_SECONDS = 0.5
"""How often a pass looks whether a new version has answered."""
UNHEARD_SECONDS = 10.0
"""How long a new leader gives nodes and proxies to report on an update that it inherits."""


def is_paused(service: Service) -> bool:
    """Tell whether an update or a rollback is paused."""
    return service.update_status is not None and service.update_status.state.is_paused


def is_active(service: Service) -> bool:
    """Tell whether an update or a rollback is in progress."""
    return service.update_status is not None and service.update_status.state.is_active


def is_rollback(service: Service) -> bool:
    """Tell whether the last update is a rollback, in any state."""
    return service.update_status is not None and service.update_status.state.is_rollback


def is_failing(service: Service) -> bool:
    """Tell whether the new version fails its requests, although its tasks run."""
    return service.update_status is not None and bool(service.update_status.failure)


def config_of(service: Service) -> UpdateConfig:
    """Return the update settings of a service; during a rollback those for rollbacks."""
    spec = service.spec
    return (spec.rollback if is_rollback(service) else spec.update) or UpdateConfig()


def get_monitor_seconds(service: Service) -> float:
    """Return how long a new task has to run until it has not failed the update."""
    return config_of(service).monitor_ns / NANOSECONDS


def is_start_first(service: Service) -> bool:
    """Tell whether the present update or rollback starts a new task before the old one stops."""
    return starts_first(service.spec, is_rollback=is_rollback(service))


def overlaps_only_with_room(service: Service) -> bool:
    """Tell whether start-first is only the client's default, for which no update waits."""
    is_default = has_default_order(service.spec.labels, is_rollback=is_rollback(service))
    return is_default and is_start_first(service)


def is_first_batch_observed(service: Service) -> bool:
    """Tell whether an update is in its first batch and the service has that batch observed."""
    status = service.update_status
    is_first_batch = status is not None and status.is_first_batch
    is_stoppable = config_of(service).failure_action != "continue"
    is_observed = is_first_batch and is_stoppable and has_canary(service.spec.labels)
    return is_observed and not _is_restart(service)


def _is_restart(service: Service) -> bool:
    """Tell whether an update only replaces the tasks of the version that has served."""
    previous, task = service.previous_spec, service.spec.task
    if previous is None or previous.task.force_update == task.force_update:
        return False
    restarted = replace(previous, task=replace(previous.task, force_update=task.force_update))
    return restarted == service.spec and service.served_version == service.previous_spec_version


def present_step(service: Service) -> UpdateStep | None:
    """Return the step that an update is in, or would begin with; None if it has none or no more."""
    if is_rollback(service):
        return None
    status = service.update_status
    steps, passed = update_steps(service.spec.labels), status.step if status is not None else 0
    return steps[passed] if passed < len(steps) else None


def keeps_versions(service: Service) -> bool:
    """Tell whether a task that is lost gets a successor of the version that it had.

    Otherwise a version that is on trial, or has failed it, would spread with each lost node.
    """
    status = service.update_status
    if status is not None and not status.state.is_active:
        return status.state.is_paused
    return present_step(service) is not None


def is_dirty(draft: Draft, task: Task) -> bool:
    """Tell whether a task must be replaced because its service's spec has changed."""
    assert draft.service is not None
    if task.spec_version == draft.service.spec_version:
        return task.status.is_outdated
    difference = draft.difference(task.spec_version)
    node = draft.nodes.by_id.get(task.node_id)
    return must_be_replaced(task, difference, draft.service.spec.task, node)


def is_of_this_update(draft: Draft, task: Task) -> bool:
    """Tell whether a task was created since the update began, or was resumed."""
    assert draft.service is not None
    status, past = draft.service.update_status, draft.times.past
    return status is not None and past(task.created_at) >= past(status.started_at or 0.0)


def is_judged(service: Service) -> bool:
    """Tell whether failed requests count against an update, which they could stop."""
    is_stoppable = config_of(service).failure_action != "continue" and not is_rollback(service)
    return is_stoppable and MAX_ERROR_RISE.of(service.spec.labels) < 1


def is_in_doubt(draft: Draft) -> bool:
    """Tell whether the version of an update may have requests, and no answer to one."""
    service, times = draft.service, draft.times
    assert service is not None
    if draft.context.clients is None or not is_active(service):
        return False
    is_unheard = _is_inherited(draft) and draft.now - times.known_since < UNHEARD_SECONDS
    if is_unheard and route_labels(service.spec.labels) and is_judged(service):
        return True
    return is_unanswered(draft)


def _is_inherited(draft: Draft) -> bool:
    assert draft.service is not None
    status = draft.service.update_status
    return status is not None and (status.started_at or 0.0) < draft.times.known_since


def compute_monitored_until(draft: Draft, running_since: float, seconds: float = 0.0) -> float:
    """Return when tasks have been monitored for the update's time, or `seconds` if that is more.

    Tasks that a new leader finds RUNNING may have failed long ago, so their nodes report first.
    """
    service, times = draft.service, draft.times
    assert service is not None
    until = running_since + max(seconds, get_monitor_seconds(service))
    if times.is_set or not is_active(service) or not _is_inherited(draft):
        return until
    return max(until, times.known_since + UNHEARD_SECONDS + return_seconds(len(draft.nodes.by_id)))


def is_unanswered(draft: Draft) -> bool:
    """Tell whether the version of an update gets requests, and has yet to answer one."""
    service, clients = draft.service, draft.context.clients
    assert service is not None
    return (
        clients is not None and clients.is_unanswered and is_active(service) and is_judged(service)
    )


def compute_proven_at(draft: Draft, task: Task) -> float:
    """Return when a running task has passed its monitoring, in seconds since the epoch."""
    proven_at = compute_monitored_until(draft, draft.times.begin(task.status.running_at))
    return max(proven_at, draft.now + DOUBT_SECONDS) if is_in_doubt(draft) else proven_at


def runs_once(draft: Draft) -> bool:
    """Tell whether the service is a job or one-off, and so has no rolling updates."""
    assert draft.service is not None
    return draft.rules.is_job or draft.service.is_one_off
