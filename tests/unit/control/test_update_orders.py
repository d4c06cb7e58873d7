"""Updates are paused, resumed and cancelled by their users."""

from __future__ import annotations

import msgspec
import pytest

from manager.control.services.update_commands import UpdateOrder, ordered
from proto.errors import PreconditionError
from proto.ids import ServiceID
from proto.objects import ReplicatedMode, Service, ServiceSpec, UpdateState, UpdateStatus

PAUSE, RESUME, CANCEL = UpdateOrder


def service(state: str | None) -> Service:
    """Make a service whose update is in a state."""
    status = None
    if state:
        status = UpdateStatus(state=UpdateState(state), started_at=1.0, is_first_batch=True)
    spec = ServiceSpec(name="web", mode=ReplicatedMode())
    return Service(id=ServiceID("s"), spec=spec, update_status=status)


@pytest.mark.parametrize(
    ("state", "order", "then", "message"),
    [
        ("updating", PAUSE, "paused", "update paused by a user"),
        ("rollback_started", PAUSE, "rollback_paused", "rollback paused by a user"),
        ("updating", CANCEL, "paused", "update cancelled by a user; updated tasks are kept"),
        ("paused", CANCEL, "paused", "update cancelled by a user; updated tasks are kept"),
        ("paused", RESUME, "updating", "update resumed by a user"),
        ("rollback_paused", RESUME, "rollback_started", "rollback resumed by a user"),
    ],
)
def test_orders(state: str, order: UpdateOrder, then: str, message: str):
    """Nothing else of the service changes; a resumed update forgets earlier failures."""
    before = service(state)
    after = ordered(before, order, now=9.0)
    assert after.update_status is not None
    assert (after.update_status.state, after.update_status.message) == (then, message)
    assert after.update_status.started_at == (9.0 if order is RESUME else 1.0)
    assert after.update_status.is_first_batch
    assert msgspec.structs.replace(after, update_status=before.update_status) == before


@pytest.mark.parametrize(
    ("state", "order", "sentence"),
    [
        (None, PAUSE, "service web is not being updated"),
        ("completed", CANCEL, "service web is not being updated"),
        ("paused", PAUSE, "service web is not being updated"),
        ("updating", RESUME, "service web has no paused update"),
        (None, RESUME, "service web has no paused update"),
    ],
)
def test_orders_that_fit_nothing(state: str | None, order: UpdateOrder, sentence: str):
    """They are refused with what is the matter."""
    with pytest.raises(PreconditionError, match=sentence):
        ordered(service(state), order, now=9.0)
