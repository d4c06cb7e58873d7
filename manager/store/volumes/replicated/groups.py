"""Finds the replicated volumes that services link, and which therefore have one owner. Pure."""

from __future__ import annotations

from manager.store.tables import View
from manager.store.volumes.replicated.rows import list_mounted, list_users
from proto.objects import ReplicatedVolume, Service, is_job


def find_linked(
    view: View, first: ReplicatedVolume
) -> tuple[list[ReplicatedVolume], list[Service]]:
    """Return the volumes of a volume's group, oldest first, and the services that need them."""
    rows, services = {first.id: first}, dict[str, Service]()
    rest = [] if first.is_removed else [first]
    while rest:
        row = rest.pop()
        for service in list_users(view, row.name):
            mounted = {other.id: other for other in list_mounted(view, service.spec.task)}
            if row.id in mounted and not _is_finished_job(view, service):
                services[service.id] = service
                rest += (other for key, other in mounted.items() if key not in rows)
                rows |= mounted
    ordered = sorted(rows.values(), key=lambda row: (row.created_at, row.id))
    return ordered, [services[key] for key in sorted(services)]


def _is_finished_job(view: View, service: Service) -> bool:
    """Tell whether a job has completed or given up, and has no schedule that runs it again."""
    if not is_job(service.spec.mode) or service.job_schedule is not None:
        return False
    tasks = list(view.tasks.find("service_id", service.id))
    has_run = any(task.spec_version == service.spec_version for task in tasks)
    return has_run and all(task.status.state.is_terminal for task in tasks)
