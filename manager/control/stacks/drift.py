"""Compares a stack with its newest revision: whether it has changed or failed since. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from manager.control.service_changes import is_paused_by_failure
from manager.control.stacks.state import (
    StackState,
    decode_state,
    with_network_names,
)
from manager.store import View
from manager.store.revisions import revisions_of
from proto.objects import (
    Service,
    ServiceSpec,
    StackRevision,
)

FOUND = "changed outside a deployment"


def _compared(view: View, stack: str, known: StackState) -> Iterator[tuple[Service, bool]]:
    """Yield the services of a stack, and whether each has the tasks that a revision gives it."""
    for service in view.services.find("stack", stack):
        old = known.services.get(service.spec.name)
        new = with_network_names(view, service.spec)
        yield service, old is not None and has_same_tasks(old, new)


def is_rolled_back(service: Service) -> bool:
    """Tell whether a service's last update was rolled back."""
    return service.update_status is not None and service.update_status.state.is_rollback


def was_changed(view: View, stack: str, known: StackState) -> bool:
    """Tell whether Docker's client or `service update` has changed tasks since a revision.

    Scaling and the rollback of a failed update do not count.
    """
    return any(
        service.spec.name not in known.services or not (is_same or is_rolled_back(service))
        for service, is_same in _compared(view, stack, known)
    )


def is_failing(view: View, stack: str, known: StackState) -> bool:
    """Tell whether the update of a service to a revision was rolled back, or paused by failures."""
    return any(
        is_paused_by_failure(service) if is_same else is_rolled_back(service)
        for service, is_same in _compared(view, stack, known)
        if service.spec.name in known.services
    )


def history_of(view: View, stack: str) -> list[StackRevision]:
    """Return the revisions of a stack, the newest first; whether that one has failed is current."""
    rows = revisions_of(view, stack)
    if rows and is_failing(view, stack, decode_state(rows[0].data)):
        rows[0] = replace(rows[0], has_failed=True)
    return rows


def has_same_tasks(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Tell whether the templates of two specs differ by a restart at most."""
    return replace(old.task, force_update=new.task.force_update) == new.task
