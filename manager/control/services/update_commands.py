"""What users tell an update or a rollback that has begun: to pause, to go on, or to stop. Pure."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from proto.errors import PreconditionError
from proto.objects import Service, UpdateCause, UpdateReport, UpdateState
from proto.services.updatereports import with_report


class UpdateOrder(StrEnum):
    """The values of the Engine API's query parameter `progress`, which Docker does not have."""

    PAUSE = "pause"
    RESUME = "resume"
    CANCEL = "cancel"


_CAUSES = {
    UpdateOrder.PAUSE: UpdateCause.PAUSED_BY_USER,
    UpdateOrder.RESUME: UpdateCause.RESUMED,
    UpdateOrder.CANCEL: UpdateCause.CANCELLED,
}


def ordered(service: Service, order: UpdateOrder, *, now: float) -> Service:
    """Return a service whose update or rollback follows an order.

    After a resumption only failures from then on count.

    Args:
        service: the service until now.
        order: what to do.
        now: seconds since the epoch.

    Raises:
        PreconditionError: nothing is in progress, or nothing is paused.
    """
    status, name = service.update_status, service.spec.name
    if order is UpdateOrder.RESUME:
        if status is None or not status.state.is_paused:
            raise PreconditionError(f"service {name} has no paused update")
        is_rollback = status.state.is_rollback
        status = msgspec.structs.replace(
            status,
            state=UpdateState.ROLLBACK_STARTED if is_rollback else UpdateState.UPDATING,
            started_at=now,
            failure="",
        )
    else:
        is_paused = status is not None and status.state.is_paused
        if status is None or not (
            status.state.is_active or (is_paused and order is UpdateOrder.CANCEL)
        ):
            raise PreconditionError(f"service {name} is not being updated")
        is_rollback = status.state.is_rollback
        status = msgspec.structs.replace(
            status,
            state=UpdateState.ROLLBACK_PAUSED if is_rollback else UpdateState.PAUSED,
        )
    status = with_report(status, UpdateReport(cause=_CAUSES[order]))
    return msgspec.structs.replace(service, update_status=status)
