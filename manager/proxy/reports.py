"""Attributes the requests that a node's proxy has counted to services. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence

from manager.proxy.table import proxy_settings
from manager.store import View
from proto.ids import NodeID, ServiceID, TaskID
from proto.monitoring.usage import REPORTED_MAX
from proto.objects import Service, Task
from proto.routing.forwardauth import AUTH_ROUTE_PREFIX
from proto.routing.outcomes import Counts, Outcome, Rollout, RouteTask
from proto.routing.proxy import RouteCounters
from proto.routing.routes import read_routes
from proto.routing.traffic import Source, Traffic, TrafficLog
from proto.states import TaskState


def note_report(
    log: TrafficLog, view: View, node_id: NodeID, counters: Sequence[RouteCounters], now: float
) -> None:
    """Add a node's report to the log. Only proxy nodes count, and only routes that exist."""
    settings, node = proxy_settings(view), view.nodes.get(node_id)
    if settings is None or node is None or not settings.selects(node.spec.labels):
        return
    sums: dict[tuple[ServiceID, RouteTask], Counts] = {}
    for counted in counters[:REPORTED_MAX]:
        if not (0 <= counted.errors <= counted.requests and 0 <= counted.seconds < math.inf):
            continue
        traffic = Traffic(counted.requests, counted.errors, counted.seconds)
        task = view.tasks.get(counted.task_id)
        route = _name_route(view, counted.route, task)
        services = sorted(view.services.find_ids("route", route))
        if services:
            key = _attribute(route, task, services)
            sums[key] = counted.to_counts().plus(sums.get(key, Counts()))
        if not counted.requests or not services:
            continue
        if counted.errors and not counted.task_id and _has_lost_tasks(view, services):
            log.failures.note_gap(route, now)
        log.failures.add(route, counted.requests, counted.errors, now, max(counted.abandoned, 0))
        if task is not None and task.service_id in services:
            log.add(task.service_id, Source(route, task.spec_version), traffic, now)
        elif (service := view.services.get(services[0])) is not None:
            # The proxy has answered itself, or the task is gone.
            log.add(service.id, Source(route, 0), traffic, now)
    for (service_id, source), counts in sums.items():
        rollout = _find_task_rollout(view, source.task_id)
        log.outcomes.add(service_id, source, rollout, counts, now, node_id=node_id)


def find_rollout(service: Service) -> Rollout:
    """Return a service's present version, with the start of the update that has brought it."""
    status = service.update_status
    return Rollout(service.spec_version, (status and status.started_at) or 0.0)


def read_outcome(log: TrafficLog, service: Service, now: float) -> Outcome:
    """Return what a service's clients have got; `now` is monotonic."""
    return log.outcomes.read(service.id, find_rollout(service), now)


def _attribute(
    route: str, task: Task | None, services: Sequence[str]
) -> tuple[ServiceID, RouteTask]:
    """What no task of a route has answered counts for its first service."""
    if task is not None and task.service_id in services:
        return task.service_id, RouteTask(route, task.id)
    return ServiceID(services[0]), RouteTask(route, TaskID(""))


def _find_task_rollout(view: View, task_id: TaskID) -> Rollout | None:
    task = view.tasks.get(task_id)
    service = None if task is None else view.services.get(task.service_id)
    if task is None or service is None or task.spec_version != service.spec_version:
        return None
    return find_rollout(service)


def _has_lost_tasks(view: View, service_ids: Sequence[str]) -> bool:
    """Tell whether a route is without a task for another reason than its start or an update."""
    statuses = (row.update_status for row in filter(None, map(view.services.get, service_ids)))
    tasks = (task for key in service_ids for task in view.tasks.find("service_id", key))
    return not any(status is not None and status.state.is_active for status in statuses) and any(
        task.status.running_at and max(task.status.state, task.desired_state) > TaskState.RUNNING
        for task in tasks
    )


def _name_route(view: View, name: str, task: Task | None) -> str:
    """Count the questions to an authentication service as requests of its first route."""
    if not name.startswith(AUTH_ROUTE_PREFIX):
        return name
    service = view.services.get(task.service_id) if task else None
    routes = read_routes(service.spec.labels)[0] if service else ()
    return routes[0].name if routes else name
