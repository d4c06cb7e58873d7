"""Writes the state and the report of an update into a pass's service. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from proto.objects import Service, UpdateCause, UpdateReport, UpdateState, UpdateStatus
from proto.services.causes import read_update_report
from proto.services.updatereports import with_report


def get_status(draft: Draft) -> UpdateStatus:
    """Return the status of the update that the service has."""
    assert draft.service is not None
    assert draft.service.update_status is not None
    return draft.service.update_status


def put_status(draft: Draft, status: UpdateStatus) -> None:
    """Give the service another status; an equal one is no change."""
    assert draft.service is not None
    if status != draft.service.update_status:
        draft.service = replace(draft.service, update_status=status)


def read_report(draft: Draft) -> UpdateReport:
    """Return the report of the service's update."""
    return read_update_report(get_status(draft))


def put_report(draft: Draft, report: UpdateReport) -> None:
    """Change the report of an update, and not its state."""
    put_status(draft, with_report(get_status(draft), report))


def set_state(draft: Draft, state: UpdateState, cause: UpdateCause, detail: str = "") -> None:
    """Begin, pause or end an update or a rollback."""
    assert draft.service is not None
    old = draft.service.update_status or UpdateStatus(state=state)
    is_end = not (state.is_active or state.is_paused)
    status = UpdateStatus(
        state=state,
        started_at=draft.now if state.is_active else old.started_at,
        completed_at=draft.now if is_end else None,
        is_first_batch=old.is_first_batch if state.is_paused else state.is_active,
        late_nodes=() if state.is_active else old.late_nodes,
        step=old.step if state.is_paused else 0,
        failure=old.failure if state.is_paused else "",
        rollback_cause=old.rollback_cause if state.is_rollback else "",
    )
    status = with_report(status, UpdateReport(cause=cause, detail=detail))
    if state is UpdateState.ROLLBACK_STARTED:
        status = replace(status, rollback_cause=status.message)
    put_status(draft, status)


def rollback_refused(
    service: Service, reason: str, cause: UpdateCause = UpdateCause.ROLLBACK_REFUSED
) -> Service:
    """Return a service whose update has failed and cannot be rolled back, with the update paused.

    `reason` says why it cannot.
    """
    assert service.update_status is not None
    status = replace(service.update_status, state=UpdateState.PAUSED)
    status = with_report(status, UpdateReport(cause=cause, detail=reason))
    return replace(service, update_status=status)
