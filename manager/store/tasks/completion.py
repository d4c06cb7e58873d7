"""Tells whether the present run of a service has completed, or has failed for good. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from manager.store.tables import View
from manager.store.tasks.slots import Slot, is_wanted, number_of, slot_of
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    ReplicatedJobMode,
    ReplicatedMode,
    RunOutcome,
    Service,
    ServiceSpec,
    Task,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import SCHEDULE
from proto.services.dependencies import Condition, dependencies_of, runs_once
from proto.services.restarts import is_ended_by_itself, is_replaced
from proto.states import TaskState
from scheduler import Difference, difference_of, suits


def list_present_versions(view: View, service: Service) -> set[int]:
    """Return the versions of a service's spec that have its present template."""
    rows = view.spec_versions.find("service_id", service.id)
    alike = (r for r in rows if difference_of(r.spec, service.spec) is not Difference.TEMPLATE)
    return {service.spec_version, *(row.spec_version for row in alike)}


def _list_run(view: View, service: Service) -> list[Task]:
    versions = list_present_versions(view, service)
    tasks = (t for t in view.tasks.find("service_id", service.id) if t.spec_version in versions)
    return sorted(tasks, key=lambda task: (number_of(task), task.id))


def has_completed(view: View, service: Service) -> bool:
    """Tell whether each slot has done its work with the present template; a cron job, ever."""
    if service.job_schedule is not None:
        return any(run.outcome is RunOutcome.COMPLETE for run in service.job_schedule.runs)
    if service.is_skipped:
        return True
    tasks = _list_run(view, service)
    done = {slot_of(task) for task in tasks if task.status.state is TaskState.COMPLETE}
    match service.spec.mode:
        case ReplicatedMode(replicas=count) | ReplicatedJobMode(total_completions=count):
            return len(done) >= count
        case _:
            # A node that was drained or lost before its task had ended gets no other.
            asked = {slot_of(task) for task in tasks if is_wanted(task) or is_ended_by_itself(task)}
            return bool(done) and done >= asked


def is_global_run_due(view: View, service: Service) -> bool:
    """Tell whether a global one-off service suits a node, even one that is drained or down.

    It has no task while all such nodes are, but its run has to be awaited like any other.
    """
    is_global = isinstance(service.spec.mode, GlobalMode | GlobalJobMode)
    return service.is_one_off and is_global and any(suits(service.spec.task, n) for n in view.nodes)


def find_final_failure(view: View, service: Service) -> Task | None:
    """Return a task of the present run that has not completed, and that no other follows."""
    if service.job_schedule is not None or has_completed(view, service):
        return None
    slots: dict[Slot, list[Task]] = {}
    for task in _list_run(view, service):
        if task.desired_state is not TaskState.REMOVE:
            slots.setdefault(slot_of(task), []).append(task)
    for _, tasks in sorted(slots.items()):
        last = tasks[-1]
        if any(is_wanted(task) or task.status.state is TaskState.COMPLETE for task in tasks):
            continue
        is_needed = last.slot or is_ended_by_itself(last)
        if is_needed and not is_replaced(last, service.spec.task.restart):
            return last
    return None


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


def is_awaited(view: View, service: Service) -> bool:
    """Tell whether another service of its stack awaits a service's completion."""
    stack = service.spec.labels.get(NAMESPACE_LABEL, "")
    specs = (row.spec for row in view.services.find("stack", stack))
    return bool(find_one_offs(stack, specs).get(service.spec.name))


def is_server(view: View, service: Service) -> bool:
    """Tell whether a one-off service looks like a server, which a rollback has to start.

    None awaits its completion, and its tasks have run without ever completing.
    """
    if not runs_once(service.spec.labels):
        return False
    if is_awaited(view, service):
        return False
    statuses = [task.status for task in view.tasks.find("service_id", service.id)]
    has_served = any(s.running_at and s.state is not TaskState.FAILED for s in statuses)
    return has_served and all(status.state is not TaskState.COMPLETE for status in statuses)
