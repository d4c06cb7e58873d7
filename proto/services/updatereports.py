"""Renders the message of an update from its report. Pure."""

from __future__ import annotations

from datetime import UTC, datetime

from msgspec.structs import replace

from proto.objects import UpdateCause, UpdateReport, UpdateState, UpdateStatus
from proto.services.updates import (
    UPDATE_GATE_FAILED,
    UPDATE_HELD,
    UPDATE_HELD_TOO_LONG,
    UPDATE_IN_PROGRESS,
    UPDATE_LEFT_PENDING,
    UPDATE_PAUSED_AS_ASKED,
)

ROLLBACK_REFUSED = "update paused because it cannot be rolled back: "
MONITORED, HELD = "; monitoring the canary until ", UPDATE_HELD
"""What comes before two optional parts of a message."""

# The report's detail follows.
_OPENINGS = {
    UpdateCause.IN_PROGRESS: UPDATE_IN_PROGRESS,
    UpdateCause.RESUMED: "{verb} resumed by a user",
    UpdateCause.ROLLBACK_REQUESTED: "manually requested rollback",
    UpdateCause.COMPLETED: "{verb} completed",
    UpdateCause.LEFT_PENDING: "{verb} completed" + UPDATE_LEFT_PENDING,
    UpdateCause.PASSWORD_KEPT: "{verb} completed, but ",
    UpdateCause.PAUSED_BY_USER: "{verb} paused by a user",
    UpdateCause.CANCELLED: "{verb} cancelled by a user; updated tasks are kept",
    UpdateCause.STEP_PAUSE: UPDATE_PAUSED_AS_ASKED,
    UpdateCause.HELD_TOO_LONG: f"{UPDATE_HELD_TOO_LONG} ",
    UpdateCause.TASK_FAILED: "{verdict} due to ",
    UpdateCause.TASK_STUCK: "{verdict} because ",
    UpdateCause.REQUESTS_FAILED: "{verdict} because ",
    UpdateCause.SERVICE_FAILED: f"{UPDATE_GATE_FAILED} ",
    UpdateCause.ROLLBACK_REFUSED: ROLLBACK_REFUSED,
    UpdateCause.PORT_TAKEN: ROLLBACK_REFUSED,
    UpdateCause.UNKNOWN: "",
}


def format_opening(cause: UpdateCause, state: UpdateState) -> str:
    """Return the words with which the message of a cause begins."""
    verb = "rollback" if state.is_rollback else "update"
    verdict = "update rolled back" if state is UpdateState.ROLLBACK_STARTED else f"{verb} paused"
    return _OPENINGS[cause].format(verb=verb, verdict=verdict)


def format_time(moment: float) -> str:
    """Return seconds since the epoch as the messages of updates show them."""
    return f"{datetime.fromtimestamp(moment, UTC):%H:%M:%S} UTC"


def format_report(report: UpdateReport, state: UpdateState) -> str:
    """Return the message of an update."""
    message = format_opening(report.cause, state) + report.detail
    if report.monitored_until is not None:
        message += MONITORED + format_time(report.monitored_until)
    if report.held_by:
        message += HELD + report.held_by
    return message + (report.holdup and f"; {report.holdup}")


def with_report(status: UpdateStatus, report: UpdateReport) -> UpdateStatus:
    """Return a status with a report and its message; the same one if that says nothing new."""
    message = format_report(report, status.state)
    return status if message == status.message else replace(status, message=message, report=report)
