"""Decides when a one-off service, such as a migration, runs again. Pure.

A service is one-off if another of its stack awaits its completion, or if its label says so. A new
run is a forced update, so that no task of an earlier run counts for it.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.completion import has_completed
from proto.names import NAMESPACE_LABEL
from proto.objects import RestartCondition, Service, ServiceSpec, UpdateCause, is_job
from proto.services.causes import read_update_cause
from proto.services.choices import SCHEDULE
from proto.services.dependencies import Condition, dependencies_of, runs_once
from proto.states import TaskState
from scheduler import Difference, difference_of, differs_in_contents


def find_one_offs(stack: str, specs: Iterable[ServiceSpec]) -> dict[str, set[str]]:
    """Return the names of a stack's one-off services, each with those that await it."""
    by_name = {spec.name.lower(): spec for spec in specs}
    found: dict[str, set[str]] = {}
    for spec in by_name.values():
        if runs_once(spec.labels) and SCHEDULE not in spec.labels:
            found.setdefault(spec.name, set())
        for name, condition in dependencies_of(spec.labels).items():
            other = by_name.get(f"{stack}_{name}".lower()) or by_name.get(name.lower())
            is_awaited = condition is Condition.COMPLETED and other is not spec
            if is_awaited and other is not None and SCHEDULE not in other.labels:
                found.setdefault(other.name, set()).add(spec.name)
    return found


def is_due_again(view: View, service: Service) -> bool:
    """Tell whether a service runs with each deployment, and has completed its last run."""
    return runs_once(service.spec.labels) and has_completed(view, service)


def is_server(view: View, service: Service) -> bool:
    """Tell whether a one-off service looks like a server, which a rollback has to start.

    None awaits its completion, and its tasks have run without ever completing.
    """
    if not runs_once(service.spec.labels):
        return False
    stack = service.spec.labels.get(NAMESPACE_LABEL, "")
    specs = (row.spec for row in view.services.find("stack", stack))
    if find_one_offs(stack, specs).get(service.spec.name):
        return False
    statuses = [task.status for task in view.tasks.find("service_id", service.id)]
    has_served = any(s.running_at and s.state is not TaskState.FAILED for s in statuses)
    return has_served and all(status.state is not TaskState.COMPLETE for status in statuses)


def force_run(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec with which a service runs again; each update of a job does that anyway."""
    if is_job(spec.mode):
        return spec
    return replace(spec, task=replace(spec.task, force_update=spec.task.force_update + 1))


def skip_run(service: Service) -> Service:
    """Let a one-off service's present version count as completed, unless it restarts for ever."""
    spec = service.spec
    is_endless = spec.task.restart.condition is RestartCondition.ANY and not is_job(spec.mode)
    if is_endless or not service.is_one_off:
        return service
    return replace(service, skipped_version=service.spec_version)


def skip_needless_run(view: View, service: Service, former: Service) -> Service:
    """Skip the run after `service rollback`, or after a change such as a rotated secret."""
    if service.update_status is not None and service.update_status.state.is_rollback:
        return service if is_server(view, service) else skip_run(service)
    old, new = former.spec, service.spec
    is_minor = differs_in_contents(old, new) or difference_of(old, new) is not Difference.TEMPLATE
    if is_minor and not is_job(new.mode) and has_completed(view, former):
        return skip_run(service)
    return service


def retry_gated_updates(tx: Transaction, stack: str) -> None:
    """Let the updates of a stack wait again that were paused because of another service."""
    for service in sorted(tx.services.find("stack", stack), key=lambda row: row.id):
        cause = read_update_cause(service.update_status)
        if cause in {UpdateCause.SERVICE_FAILED, UpdateCause.HELD_TOO_LONG} and tx.shows(service):
            tx.update(replace(service, update_status=None))
