"""Which tasks follow those that are stopped, and whether they fit on a node. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.occupancy import needs_in, priority_in, residents_in
from proto.errors import ConflictError
from proto.objects import (
    Node,
    NodeAvailability,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
    is_job,
    spec_version_id,
)
from proto.services.restarts import is_moved
from proto.states import TaskState
from scheduler import Usage, eligible, group_of, obstacle_on
from scheduler.eviction import find_evictions
from scheduler.filters import Candidate


def _list_wanted(view: View, service: Service) -> list[Task]:
    tasks = () if is_job(service.spec.mode) else view.tasks.find("service_id", service.id)
    wanted = (task for task in tasks if task.desired_state <= TaskState.RUNNING)
    return sorted(wanted, key=lambda task: (task.is_tentative, task.slot, task.id))


def list_running(view: View, services: Iterable[Service]) -> list[Task]:
    """Return the tasks of services that run and are not being stopped; jobs have none."""
    tasks = (task for service in services for task in _list_wanted(view, service))
    return [task for task in tasks if task.status.state is TaskState.RUNNING]


def list_needed(view: View, services: Sequence[Service]) -> list[Task]:
    """Return the running tasks, or one of each service if none runs, as after a node's failure."""
    waiting = (task for service in services for task in _list_wanted(view, service)[:1])
    return list_running(view, services) or list(waiting)


def list_expected(view: View, service: Service) -> list[Task]:
    """Return `list_needed` of a service, or during a restart's backoff the task that has failed."""
    mode = service.spec.mode
    if needed := list_needed(view, [service]):
        return needed
    if not isinstance(mode, ReplicatedMode) or not mode.replicas:
        return []
    tasks = view.tasks.find("service_id", service.id)
    last = max(tasks, key=lambda task: (task.created_at, task.id), default=None)
    return [last] if last and last.status.state in {TaskState.FAILED, TaskState.REJECTED} else []


def _is_paused(service: Service) -> bool:
    return service.update_status is not None and service.update_status.state.is_paused


def find_next_version(view: View, task: Task) -> int:
    """Return the spec version of a task's successor."""
    service = view.services.get(task.service_id)
    return task.spec_version if service is None or _is_paused(service) else service.spec_version


def _find_next_spec(view: View, service: Service, task: Task) -> ServiceSpec:
    row = view.spec_versions.get(spec_version_id(service.id, find_next_version(view, task)))
    return service.spec if row is None else row.spec


def list_templates(view: View, service: Service) -> list[TaskSpec]:
    """Return the templates of a service's next tasks."""
    tasks = list_needed(view, [service]) if _is_paused(service) else []
    return [_find_next_spec(view, service, task).task for task in tasks] or [service.spec.task]


def ignore_drain(node: Node) -> Node:
    """Return a node as the tasks see it whose volumes have failed to leave it."""
    node = replace(node, reboot=None)
    if node.spec.availability is not NodeAvailability.DRAIN:
        return node
    return replace(node, spec=replace(node.spec, availability=NodeAvailability.ACTIVE))


def find_misfit(view: View, tasks: Sequence[Task], node: Node) -> str:
    """Return why a node cannot run the successors of all these tasks together; "" if it can.

    What the tasks free counts as free, and so does what the successors may preempt.
    """
    if not tasks:
        return ""
    slots = {
        (task.service_id, task.slot): task
        for task in sorted(tasks, key=lambda t: not t.is_tentative)
    }
    staying = (
        task
        for task in view.tasks.find("node_id", node.id)
        if (task.service_id, task.slot) not in slots and task.desired_state <= TaskState.RUNNING
    )
    usage = Usage(staying, partial(needs_in, view))
    for task in slots.values():
        service = view.services.get(task.service_id)
        if service is not None and (reason := _place_successor(view, service, task, node, usage)):
            return f"cannot run service {service.spec.name}: {reason}"
    return ""


def _place_successor(view: View, service: Service, task: Task, node: Node, usage: Usage) -> str:
    """Add a task's successor to `usage`, or return why it does not fit."""
    group = group_of(replace(service, spec=_find_next_spec(view, service, task)))
    if task.status.running_at and task.spec_version == find_next_version(view, task):
        group = replace(group, former_nodes=frozenset({task.node_id}))
    if reason := obstacle_on(group, node, usage):
        residents, priority = residents_in(view), priority_in(view, service.id)
        if residents is None or not eligible(group.spec, [node]):
            return reason
        search = find_evictions(group, [node], usage, residents, priority=priority)
        if not search.evictions:
            return reason
        for victim in search.evictions[0].victims:
            usage.apply(victim.task, None)
    candidate = Candidate(node, usage, group)
    candidate.take(group)
    successor = replace(
        task,
        node_id=node.id,
        spec_version=find_next_version(view, task),
        desired_state=TaskState.RUNNING,
        status=TaskStatus(state=TaskState.ASSIGNED),
        generic=candidate.assigned,
    )
    usage.apply(None, successor)
    return ""


def find_unrestartable(view: View, services: Iterable[Service]) -> str:
    """Return why a task of some services would get no successor at all; "" if all would."""
    for service in services:
        tasks = list(view.tasks.find("service_id", service.id))
        if any(task.desired_state <= TaskState.RUNNING for task in tasks):
            spec = service.spec
            if not is_job(spec.mode) and not is_moved(spec.task.restart):
                return (
                    f"service {spec.name} has the restart condition none, so its task would not "
                    "start again: scale it to 0 first"
                )
        is_running = any(task.status.state is TaskState.RUNNING for task in tasks)
        if (service.is_one_off or is_job(service.spec.mode)) and is_running:
            return f"job {service.spec.name} uses the volume: wait for its end"
    return ""


def require_restart(view: View, tasks: Sequence[Task]) -> None:
    """Raise `ConflictError` unless tasks could start again on the nodes that they have."""
    for node in filter(None, map(view.nodes.get, sorted({task.node_id for task in tasks}))):
        if reason := find_misfit(view, [task for task in tasks if task.node_id == node.id], node):
            raise ConflictError(f"the tasks could not start again, since their node {reason}")
