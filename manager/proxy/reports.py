"""Attributes the requests that a node's proxy has counted to services. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence

from manager.proxy.table import proxy_settings
from manager.store import View
from proto.ids import NodeID
from proto.monitoring.usage import REPORTED_MAX
from proto.objects import Task
from proto.routing.forwardauth import AUTH_ROUTE_PREFIX
from proto.routing.proxy import RouteCounters
from proto.routing.routes import read_routes
from proto.routing.traffic import Source, Traffic, TrafficLog


def note_report(
    log: TrafficLog, view: View, node_id: NodeID, counters: Sequence[RouteCounters], now: float
) -> None:
    """Add a node's report to the log. Only proxy nodes count, and only routes that exist."""
    settings, node = proxy_settings(view), view.nodes.get(node_id)
    if settings is None or node is None or not settings.selects(node.spec.labels):
        return
    for counted in counters[:REPORTED_MAX]:
        if not (0 <= counted.errors <= counted.requests and 0 <= counted.seconds < math.inf):
            continue
        traffic = Traffic(counted.requests, counted.errors, counted.seconds)
        task = view.tasks.get(counted.task_id)
        route = _name_route(view, counted.route, task)
        services = sorted(view.services.find_ids("route", route))
        if services:
            failed = min(counted.errors + max(counted.abandoned, 0), counted.requests)
            log.failures.add(route, counted.requests, failed, now)
        if task is not None and task.service_id in services:
            log.add(task.service_id, Source(route, task.spec_version), traffic, now)
        elif services and (service := view.services.get(services[0])) is not None:
            # The proxy has answered itself, or the task is gone.
            log.add(service.id, Source(route, 0), traffic, now)


def _name_route(view: View, name: str, task: Task | None) -> str:
    """Count the questions to an authentication service as requests of its first route."""
    if not name.startswith(AUTH_ROUTE_PREFIX):
        return name
    service = view.services.get(task.service_id) if task else None
    routes = read_routes(service.spec.labels)[0] if service else ()
    return routes[0].name if routes else name
