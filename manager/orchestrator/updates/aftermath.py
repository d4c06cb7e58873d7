"""Decides what follows the end of an update: its late rollback, or the end of its pause. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.health.judge import list_updated
from manager.health.probation import PROBATION_SECONDS, find_creation
from manager.health.related import get_stack
from manager.orchestrator.rollout import config_of
from manager.store import View
from manager.store.database_changes import has_outgrown_previous
from proto.objects import Service, UpdateCause, UpdateReport, UpdateState
from proto.routing.outcomes import Outcome
from proto.services.dependencies import Condition, dependencies_of
from proto.services.updatereports import with_report
from proto.system.storedtimes import has_elapsed
from scheduler import Difference, difference_of


def may_return(view: View, service: Service, now: float) -> bool:
    """Tell whether a service's version is on probation, and would give way if it failed that."""
    status, previous, spec = service.update_status, service.previous_spec, service.spec
    if status is None or previous is None or status.failure or has_outgrown_previous(view, service):
        return False
    is_recent = not has_elapsed(status.completed_at or now, PROBATION_SECONDS, now)
    if status.state not in {UpdateState.UPDATING, UpdateState.COMPLETED} or not is_recent:
        return False
    if config_of(service).failure_action == "rollback":
        stack = get_stack(service)
        peers = view.services.find("stack", stack) if stack else ()
        awaits = Condition.COMPLETED in dependencies_of(spec.labels).values()
        is_allowed = not awaits and not any(other.is_one_off for other in peers)
    else:
        has_data = previous.task.container.keeps_writes or spec.task.container.keeps_writes
        is_allowed = service.reverting_version == service.spec_version and not has_data
    # An update begins again when a node returns after days with an old task.
    is_first = (status.started_at or 0.0) - find_creation(view, service) <= PROBATION_SECONDS
    restarted = replace(previous, task=replace(previous.task, force_update=spec.task.force_update))
    return is_allowed and is_first and difference_of(restarted, spec) is Difference.TEMPLATE


def mark_failed(service: Service, cause: UpdateCause, detail: str, *, is_late: bool) -> Service:
    """Return a service whose update the next pass pauses, or rolls back if it `is_late`."""
    status = service.update_status
    assert status is not None
    status = replace(status, failure=detail)
    if not is_late:
        return replace(service, update_status=status)
    status = replace(status, state=UpdateState.UPDATING, completed_at=None, is_first_batch=True)
    status = with_report(status, UpdateReport(cause, detail))
    return replace(service, update_status=status, served_version=service.previous_spec_version)


def may_recover(view: View, service: Service, now: float) -> bool:
    """Tell whether time or a request can end a pause, without any change of the tasks."""
    replicas = list_updated(view, service, now)
    return bool(replicas) and not any(row.newest.status.closed_ports for row in replicas)


def end_pause(view: View, service: Service, outcome: Outcome, now: float) -> Service | None:
    """Return a service with its update completed, if all its replicas have recovered from it."""
    status, replicas = service.update_status, list_updated(view, service, now)
    assert status is not None
    if not may_recover(view, service, now) or not all(row.is_proven for row in replicas):
        return None
    if status.failure and outcome.answering.isdisjoint(row.newest.id for row in replicas):
        return None
    state = UpdateState.ROLLBACK_COMPLETED if status.state.is_rollback else UpdateState.COMPLETED
    status = replace(status, state=state, completed_at=now, failure="", is_first_batch=False)
    return replace(
        service,
        update_status=with_report(status, UpdateReport(UpdateCause.COMPLETED)),
        served_version=service.spec_version,
        reverting_version=0,  # Whatever has repaired it may not suit the old version.
    )
