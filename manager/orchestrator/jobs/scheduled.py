"""Stores what `runs` decides about jobs that have a schedule. Pure apart from its transaction."""

from __future__ import annotations

from manager.orchestrator.jobs.runs import follow_schedule, next_due
from manager.orchestrator.nodes import Nodes
from manager.store.tables import View
from manager.store.tasks.spec_versions import present_version
from manager.store.transaction import Transaction
from proto.ids import ServiceID
from proto.objects import Service, is_job
from proto.services.schedules import schedule_of


def has_due_run(view: View, service_id: ServiceID, nodes: Nodes, now: float) -> bool:
    """Tell whether a run of a service is to begin, or has ended and is yet to be noted."""
    return _changed(view, service_id, nodes, now, version=0) is not None


def next_run(view: View, service_id: ServiceID) -> float | None:
    """Return when the next run of a service is due, in seconds since the epoch, if any is."""
    service = view.services.get(service_id)
    return None if service is None else next_due(service)


def write_runs(tx: Transaction, service_id: ServiceID, nodes: Nodes, now: float) -> None:
    """Note which runs have ended, and begin the one that is due."""
    changed = _changed(tx, service_id, nodes, now, version=tx.version)
    if changed is None:
        return
    tx.update(changed)
    row = present_version(changed, is_derived=True)
    if row.id not in tx.spec_versions:
        tx.create(row)


def _changed(
    view: View | Transaction, service_id: ServiceID, nodes: Nodes, now: float, *, version: int
) -> Service | None:
    service = view.services.get(service_id)
    if service is None or not is_job(service.spec.mode):
        return None
    if service.job_schedule is None and schedule_of(service.spec.labels) is None:
        return None
    return follow_schedule(
        service,
        view.tasks.find("service_id", service_id),
        {row.spec_version: row.spec for row in view.spec_versions.find("service_id", service_id)},
        nodes,
        now=now,
        version=version,
    )
