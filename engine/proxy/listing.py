"""The handler that lists the services' routes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping

from aiohttp import web

from engine.gate.rights import rights_of
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.proxy.certificates import certificate_to_json
from engine.requests import CLOCK, backend_of, json_response
from manager.control.service_changes import status_of
from manager.dispatcher.mesh import is_serving
from manager.proxy.certificates import certificate_statuses
from manager.proxy.reach import obstacle, proxy_state, service_obstacle
from manager.proxy.table import Claim, RouteTable, proxy_settings, route_table
from manager.store import View
from proto.ids import ServiceID
from proto.objects import ProxySettings, Task
from proto.proxywire import WireRoute, WireTraffic
from proto.routes import Route, closed_ports, option_words
from proto.traffic import RATE_SECONDS, Traffic

_DISABLED = "the proxy is not enabled: an administrator can run swarm proxy enable"
_NO_PROXY = "the proxy runs on no node: an administrator sees why with swarm proxy status"


def _url(route: Route, settings: ProxySettings | None) -> str:
    is_default = settings is None or settings.https_port == ProxySettings().https_port
    port = "" if settings is None or is_default else f":{settings.https_port}"
    return f"https://{route.host}{port}{route.path}"


def _traffic_to_json(traffic: Traffic) -> WireTraffic:
    return WireTraffic(
        requests_per_second=traffic.requests / RATE_SECONDS,
        error_ratio=traffic.error_ratio,
        latency_seconds=traffic.latency_seconds,
    )


def _may_run(view: View, settings: ProxySettings) -> bool:
    nodes = (node for node in view.nodes if settings.selects(node.spec.labels))
    return any(proxy_state(settings, node)[0] in {"running", "pending"} for node in nodes)


def _fault(route: Route, table: RouteTable, serving: list[Task], recent: Traffic) -> str:
    """Return why an accepted route gets no answers although its tasks run; "" if it does."""
    if not any(backend.weight for backend in table.routes[route.name].backends):
        return "no service of the route can take requests: all have weight 0 or an error"
    is_closed = all(route.port in closed_ports(task.status.message) for task in serving)
    if serving and is_closed and recent.errors == recent.requests:
        return f"its tasks did not listen on port {route.port} at 0.0.0.0 when they started"
    return ""


def _rows(
    view: View, traffic: Mapping[ServiceID, Mapping[str, Traffic]], now: float, *, is_admin: bool
) -> Iterator[WireRoute]:
    """Describe the routes of the services that are keys of `traffic`."""
    settings, table = proxy_settings(view), route_table(view)
    statuses = certificate_statuses(view, table, now)
    no_proxy = _NO_PROXY if settings and not _may_run(view, settings) else ""
    claims: dict[ServiceID, list[Claim]] = {}
    for claim in table.claims:
        claims.setdefault(claim.service_id, []).append(claim)
    for service in filter(None, map(view.services.get, traffic)):
        tasks = view.tasks.find("service_id", service.id)
        serving = [task for task in tasks if is_serving(view, task) and not obstacle(view, task)]
        unreached = service_obstacle(view, settings, service.id) if settings else ""
        desired = status_of(view, service).desired_tasks
        for claim in claims.get(service.id, ()):
            route, error = claim.route, claim.error or ("" if settings else _DISABLED)
            if route is None:
                yield WireRoute(service_id=service.id, service_name=service.spec.name, error=error)
                continue
            recent = traffic[service.id].get(route.name, Traffic())
            fault = "" if error else no_proxy or unreached or _fault(route, table, serving, recent)
            status = None if error else statuses.get(route.host)
            yield WireRoute(
                host=route.host,
                path=route.path,
                url=_url(route, settings),
                service_id=service.id,
                service_name=service.spec.name,
                port=route.port,
                options=option_words(route),
                healthy_tasks=len(serving),
                desired_tasks=desired,
                error=error or fault,
                certificate=None
                if status is None
                else certificate_to_json(status, is_admin=is_admin),
                traffic=_traffic_to_json(recent),
            )


async def list_routes(request: web.Request) -> web.StreamResponse:
    """List the routes of the services that the caller may see."""
    control = backend_of(request).control()
    view, names = control.view(), set(request.query.get("service", "").split(",")) - {""}
    services = visibility_of(request).rows(
        view.services.find("routed", True), lambda service: resource_of("service", service)
    )
    traffic = {
        service.id: control.recent_traffic(service.id)
        for service in services
        if not names or not names.isdisjoint((service.id, service.spec.name))
    }
    now, is_admin = request.app[CLOCK].wall(), rights_of(request).is_admin
    rows = await asyncio.to_thread(list, _rows(view, traffic, now, is_admin=is_admin))
    return json_response(sorted(rows, key=lambda row: (row.host, row.path, row.service_name)))
