"""Which versions of a service's spec are stored, and why. Pure.

A version is *in use* while the service has it, a task was made from it, or it was the last to
serve. Others are kept for a rollback: the newest ones, as many as `SPECS_KEPT` says.
A version that managers derived from another one, for example to give it new contents of secrets,
is not part of that history.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.completion import list_present_versions
from manager.store.transaction import Transaction
from proto.ids import ServiceID
from proto.objects import (
    NANOSECONDS,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    UpdateConfig,
    contents_of,
    file_version_id,
    spec_version_id,
)
from proto.services.choices import SPECS_KEPT
from proto.states import TaskState
from scheduler import difference_of, must_be_replaced


def present_version(service: Service, *, is_derived: bool = False) -> ServiceSpecVersion:
    """Return the row that stores the present version of a service's spec for its tasks."""
    return ServiceSpecVersion(
        id=spec_version_id(service.id, service.spec_version),
        service_id=service.id,
        spec_version=service.spec_version,
        spec=service.spec,
        is_derived=is_derived,
    )


def is_in_use(view: View, row: ServiceSpecVersion) -> bool:
    """Tell whether a service has a version of its spec, or a task was made from it."""
    service = view.services.get(row.service_id)
    kept = (service.spec_version, service.served_version) if service is not None else ()
    return row.spec_version in kept or view.tasks.count("spec_version", row.id) > 0


def is_up_to_date(view: View, task: Task) -> bool:
    """Tell whether a task fits the present spec of its service, so that no update replaces it.

    A task whose service was removed does not.
    """
    service = view.services.get(task.service_id)
    if service is None:
        return False
    if task.spec_version == service.spec_version:
        return not task.status.is_outdated
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    if row is None:
        return False
    difference = difference_of(row.spec, service.spec)
    node = view.nodes.get(task.node_id)
    return not must_be_replaced(task, difference, service.spec.task, node)


def has_served(service: Service, task: Task, now: float) -> bool:
    """Tell whether a task has run, and so was healthy, for longer than the monitoring time."""
    status = task.status
    end = now if status.state is TaskState.RUNNING else status.timestamp
    monitor = (service.spec.update or UpdateConfig()).monitor_ns / NANOSECONDS
    return bool(status.running_at) and end - status.running_at > monitor


def is_revertible(service: Service, *, has_run: bool = True) -> bool:
    """Tell whether a failure of the present version may bring back one that has served."""
    previous = service.previous_spec
    if previous is None or service.reverting_version != service.spec_version:
        return False
    has_data = previous.task.container.keeps_writes or service.spec.task.container.keeps_writes
    has_served_before = service.served_version == service.previous_spec_version
    return has_served_before and not (has_data and has_run)


def find_served_version(view: View, service: Service, now: float) -> int:
    """Return the last version of a service that served; 0 if none is known."""
    status = service.update_status
    if status is not None and (status.state.is_active or status.state.is_paused):
        return service.served_version
    tasks = view.tasks.find("service_id", service.id)
    versions = {
        task.spec_version
        for task in tasks
        if task.desired_state is TaskState.RUNNING or task.spec_version == service.spec_version
        if not task.is_tentative and has_served(service, task, now)
    }
    if versions and versions <= list_present_versions(view, service):
        return service.spec_version
    return min(versions, default=service.served_version)


def list_needed_specs(view: View, service: Service) -> list[ServiceSpec]:
    """Return a service's spec, and the one that its paused update leaves serving."""
    is_paused = service.update_status is not None and service.update_status.state.is_paused
    row = view.spec_versions.get(spec_version_id(service.id, service.served_version))
    return [service.spec, row.spec] if is_paused and row is not None else [service.spec]


def lasting_contents(service: Service) -> dict[str, int]:
    """Return the contents of a service's secrets and configs that hold for its older specs too.

    A password that was rotated alone is needed by every version of the program. A config that was
    deployed together with a new image belongs to that image, and is not among them.
    """
    deployed = service.deployed_contents
    contents = contents_of(service.spec).items()
    return {file_id: number for file_id, number in contents if deployed.get(file_id) != number}


def history_of(view: View, service: Service) -> list[ServiceSpecVersion]:
    """Return the versions to which a service can be rolled back, the newest first."""
    rows = [row for row in view.spec_versions.find("service_id", service.id) if not row.is_derived]
    rows.sort(key=lambda row: row.spec_version, reverse=True)
    count = SPECS_KEPT.of(service.spec.labels)
    return rows[:count] + [r for r in rows[count:] if r.spec_version == service.served_version]


def unused_specs(view: View, service_id: ServiceID) -> list[ServiceSpecVersion]:
    """Return the versions of a service's spec that are neither in use nor part of its history."""
    rows = list(view.spec_versions.find("service_id", service_id))
    service = view.services.get(service_id)
    if service is not None and len(rows) == 1:
        return []  # This is so for most services in most passes.
    kept = {row.id for row in history_of(view, service)} if service is not None else set()
    return [row for row in rows if row.id not in kept and not is_in_use(view, row)]


def file_versions_of(spec: ServiceSpec) -> set[str]:
    """Return the IDs of the contents that a spec names."""
    return {file_version_id(*content) for content in contents_of(spec).items()}


def amend_in_place(
    tx: Transaction, service: Service, amend: Callable[[ServiceSpec], ServiceSpec]
) -> Service:
    """Change all versions of a service's spec alike, which replaces no task."""
    for version in sorted(tx.spec_versions.find("service_id", service.id), key=lambda row: row.id):
        if (spec := amend(version.spec)) != version.spec:
            tx.allow_parts()
            tx.update(replace(version, spec=spec))
    spec, previous = amend(service.spec), service.previous_spec and amend(service.previous_spec)
    if (spec, previous) == (service.spec, service.previous_spec):
        return service
    return tx.update(replace(service, spec=spec, previous_spec=previous), is_amendment=True)
