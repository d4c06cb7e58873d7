"""Gives tasks from former templates the present contents of secrets and configs.

While an update is in progress or paused, some tasks still run from the former template. If their
service has new contents swapped in, these tasks need them as well: a database takes one password
only, whatever the image. They cannot get the present version of the spec, as `swap` gives it to
others, since that has another template. So a version of the spec is made for them, with their own
template and the present contents. The spec to which the update would be rolled back gets them, too.
Contents that were deployed together with the present template are not given to former ones.

All functions are pure apart from their transaction.
"""

from __future__ import annotations

import msgspec

from manager.store.tables import View
from manager.store.tasks.spec_versions import lasting_contents
from manager.store.transaction import Transaction
from proto.ids import ServiceID
from proto.objects import (
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    is_job,
    spec_version_id,
    with_contents,
)
from proto.services.choices import has_swap
from proto.states import TaskState
from scheduler import Difference, difference_of, differs_in_contents
from scheduler.replacement import find_fixed_contents

RENEWED_MAX = 200
"""How many tasks get another version in one transaction, so that no log entry is huge."""


def has_former_contents(view: View, service_id: ServiceID) -> bool:
    """Tell whether a service has swapped contents that are yet to reach a former template."""
    service = view.services.get(service_id)
    if service is None or not has_swap(service.spec.labels) or is_job(service.spec.mode):
        return False
    return _way_back(service) is not None or _next(view, service) is not None


def renew_former(tx: Transaction, service_id: ServiceID) -> None:
    """Give present contents to the way back, or to tasks of one former template.

    Call it again until `has_former_contents` says that nothing is left.
    """
    service = tx.services.get(service_id)
    if service is None or not has_former_contents(tx, service_id):
        return
    way_back = _way_back(service)
    if way_back is not None:
        tx.update(
            msgspec.structs.replace(
                service,
                previous_spec=way_back,
                previous_spec_version=_number(tx, service_id, way_back),
            )
        )
        return
    found = _next(tx, service)
    assert found is not None
    spec, tasks = found
    number = _number(tx, service_id, spec)
    row_id = spec_version_id(service_id, number)
    if row_id not in tx.spec_versions:
        row = ServiceSpecVersion(
            id=row_id, service_id=service_id, spec_version=number, spec=spec, is_derived=True
        )
        tx.create(row)
    for task in tasks[:RENEWED_MAX]:
        tx.update(msgspec.structs.replace(task, spec_version=number))


def _way_back(service: Service) -> ServiceSpec | None:
    """Return the spec to which the present update would be rolled back, if it has old contents."""
    previous, status = service.previous_spec, service.update_status
    if previous is None or status is None:
        return None
    if not (status.state.is_active or status.state.is_paused):
        return None
    renewed = with_contents(previous, lasting_contents(service) | find_fixed_contents(previous))
    if renewed == previous or differs_in_contents(previous, service.spec):
        return None
    return renewed


def _next(view: View, service: Service) -> tuple[ServiceSpec, list[Task]] | None:
    """Return a spec with a former template and present contents, and running tasks that need it."""
    present = lasting_contents(service)
    rows = view.spec_versions.find("service_id", service.id)
    for row in sorted(rows, key=lambda row: row.spec_version):
        if not view.tasks.count("spec_version", row.id):
            continue
        renewed = with_contents(row.spec, present | find_fixed_contents(row.spec))
        if renewed == row.spec or difference_of(row.spec, service.spec) is Difference.CONTENTS:
            continue
        tasks = [task for task in view.tasks.find("spec_version", row.id) if _is_running(task)]
        if tasks:
            return renewed, sorted(tasks, key=lambda task: task.id)
    return None


def _number(tx: Transaction, service_id: ServiceID, spec: ServiceSpec) -> int:
    """Return the number of the version that has a spec; a new one if there is none."""
    rows = tx.spec_versions.find("service_id", service_id)
    return min((row.spec_version for row in rows if row.spec == spec), default=tx.version)


def _is_running(task: Task) -> bool:
    is_wanted = task.desired_state is TaskState.RUNNING and not task.status.is_outdated
    return is_wanted and task.status.state is TaskState.RUNNING
