"""Decides when a one-off service, such as a migration, runs again. Pure.

A service is one-off if another of its stack awaits its completion, or if its label says so. A new
run is a forced update, so that no task of an earlier run counts for it.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.tasks.completion import has_completed, is_server
from proto.objects import RestartCondition, Service, ServiceSpec, UpdateCause, is_job
from proto.services.causes import read_update_cause
from proto.services.dependencies import runs_once
from scheduler import Difference, difference_of, differs_in_contents


def is_due_again(view: View, service: Service) -> bool:
    """Tell whether a service runs with each deployment, and has completed its last run."""
    return runs_once(service.spec.labels) and has_completed(view, service)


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
