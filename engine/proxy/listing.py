"""The handler that lists the services' routes."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import reduce
from typing import NamedTuple

from aiohttp import web

from engine.fairness.admission import run_in_thread
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from engine.proxy.certificates import certificate_to_json
from manager.certificates.hosts import certificate_statuses
from manager.control.specs.service_changes import status_of
from manager.dispatcher.networking.mesh import is_known_serving
from manager.proxy.reach import obstacle, proxy_state, service_obstacle
from manager.proxy.table import Claim, RouteTable, format_url, proxy_settings, route_table
from manager.store import View
from proto.ids import ServiceID
from proto.objects import ProxySettings, Service, Task, ownership_of
from proto.parsing.names import task_name
from proto.routing.outcomes import RATE_SECONDS, Counts, RouteTask
from proto.routing.proxywire import WireRoute, WireRouteTask, WireTraffic
from proto.routing.routes import Route, option_words
from proto.routing.traffic import Traffic

_FAILING = "most requests get a 5xx status or no answer"
_DISABLED = "the proxy is not enabled: an administrator can run swarm proxy enable"
_NO_PROXY = "the proxy runs on no node: an administrator sees why with swarm proxy status"


class RecentRequests(NamedTuple):
    """The recent requests of a service, and whether the caller may see its tasks."""

    traffic: Mapping[str, Traffic]
    counts: Mapping[RouteTask, Counts]
    failing_routes: Collection[str]
    shows_tasks: bool


def _traffic_to_json(requests: RecentRequests, route: str) -> WireTraffic:
    traffic = requests.traffic.get(route, Traffic())
    own = (counts for key, counts in requests.counts.items() if key.route == route)
    total = reduce(Counts.plus, own, Counts())
    return WireTraffic(
        requests_per_second=traffic.requests / RATE_SECONDS,
        error_ratio=traffic.error_ratio,
        latency_seconds=traffic.latency_seconds,
        answered=total.answered,
        failed=total.failed,
        waiting=total.waiting,
    )


def _list_route_tasks(
    view: View, service: Service, route: str, requests: RecentRequests, serving: Sequence[Task]
) -> Iterator[WireRouteTask]:
    counted = {k.task_id: c for k, c in requests.counts.items() if k.route == route}
    busy = (key for key, c in counted.items() if c.answered or c.failed or c.waiting)
    shown = {*busy, *(task.id for task in serving)} if requests.shows_tasks else ()
    tasks = filter(None, map(view.tasks.get, shown))
    for task in sorted(tasks, key=lambda task: (task.slot, task.created_at, task.id)):
        counts = counted.get(task.id, Counts())
        yield WireRouteTask(
            task_id=task.id,
            name=task_name(service.spec.name, task.slot, task.node_id),
            answered=counts.answered,
            failed=counts.failed,
            waiting=counts.waiting,
            is_avoided=counts.is_avoided,
        )


def _may_run(view: View, settings: ProxySettings) -> bool:
    nodes = (node for node in view.nodes if settings.selects(node.spec.labels))
    return any(proxy_state(settings, node)[0] in {"running", "pending"} for node in nodes)


def _serving_tasks(view: View, service_id: ServiceID) -> list[Task]:
    tasks = view.tasks.find("service_id", service_id)
    return [task for task in tasks if is_known_serving(view, task) and not obstacle(task)]


def _fault(view: View, route: Route, table: RouteTable, *, are_all_closed: bool) -> str:
    """Return why an accepted route gets no answers although its tasks run; "" if it does."""
    served = table.routes[route.name]
    if not served.options.redirect and not any(backend.weight for backend in served.backends):
        return "no service of the route can take requests: all have weight 0 or an error"
    if are_all_closed:
        return f"its tasks do not listen on port {route.port} at 0.0.0.0"
    if served.authenticator and not _serving_tasks(view, served.authenticator.service_id):
        return "its forward-auth service has no running task"
    return ""


def describe_routes(
    view: View, traffic: Mapping[ServiceID, RecentRequests], now: float, *, is_admin: bool
) -> Iterator[WireRoute]:
    """Describe the routes of the services that are keys of `traffic`."""
    settings, table = proxy_settings(view), route_table(view)
    statuses = certificate_statuses(view, table, now)
    no_proxy = _NO_PROXY if settings and not _may_run(view, settings) else ""
    claims: dict[ServiceID, list[Claim]] = {}
    for claim in table.claims:
        claims.setdefault(claim.service_id, []).append(claim)
    for service in filter(None, map(view.services.get, traffic)):
        serving = _serving_tasks(view, service.id)
        unreached = service_obstacle(view, settings, service.id) if settings else ""
        desired = status_of(view, service).desired_tasks
        for claim in claims.get(service.id, ()):
            route, error = claim.route, claim.error or ("" if settings else _DISABLED)
            if route is None:
                yield WireRoute(service_id=service.id, service_name=service.spec.name, error=error)
                continue
            requests = traffic[service.id]
            closed = sum(route.port in task.status.closed_ports for task in serving)
            # The proxy answers a redirect itself.
            are_all_closed = 0 < closed == len(serving) and not route.options.redirect
            fault = error or no_proxy or unreached
            status = None if error else statuses.get(route.host)
            yield WireRoute(
                host=route.host,
                path=route.path,
                url=format_url(route, settings),
                service_id=service.id,
                service_name=service.spec.name,
                port=route.port,
                options=option_words(route),
                healthy_tasks=len(serving) - closed,
                closed_tasks=closed,
                desired_tasks=desired,
                error=fault or _fault(view, route, table, are_all_closed=are_all_closed),
                failure=_FAILING if serving and route.name in requests.failing_routes else "",
                certificate=None
                if status is None
                else certificate_to_json(status, is_admin=is_admin),
                traffic=_traffic_to_json(requests, route.name),
                tasks=tuple(_list_route_tasks(view, service, route.name, requests, serving)),
            )


def _shows_tasks(request: web.Request, service: Service) -> bool:
    collection = ownership_of(service.spec.task).collection
    return visibility_of(request).shows(Resource("task", "", "", service.spec.labels, collection))


async def list_routes(request: web.Request) -> web.StreamResponse:
    """List the routes of the services that the caller may see."""
    control = backend_of(request).control()
    view, names = control.view(), set(request.query.get("service", "").split(",")) - {""}
    services = visibility_of(request).rows(
        view.services.find("routed", True), lambda service: resource_of("service", service)
    )
    failing = control.list_failing_routes()
    traffic = {
        service.id: RecentRequests(
            control.recent_traffic(service.id),
            control.count_requests(service.id),
            failing,
            shows_tasks=_shows_tasks(request, service),
        )
        for service in services
        if not names or not names.isdisjoint((service.id, service.spec.name))
    }
    now, is_admin = request.app[CLOCK].wall(), rights_of(request).is_admin
    found = describe_routes(view, traffic, now, is_admin=is_admin)
    rows = await run_in_thread(request, lambda: list(found))
    return json_response(sorted(rows, key=lambda row: (row.host, row.path, row.service_name)))
