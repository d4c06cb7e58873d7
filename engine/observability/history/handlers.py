"""Serves this node's history, and on a manager fetches that of the others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import urlencode

import msgspec
from aiohttp import web

from engine.gate.nodes import node_ref, node_resource
from engine.gate.rights import rights_of
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, flag, health_backend_of, json_response
from engine.nodes.resources.sending import NODE_SECONDS_MAX, fetched, gathered
from engine.observability.history.merging import (
    ServiceRecords,
    list_stored_deployments,
    sum_requests,
)
from gotext.timestamps import parse_moment
from manager.access.places import collection_of_service
from manager.access.rights import ADMINISTRATOR
from manager.proxy.table import route_table
from proto.errors import InvalidError, SwarmError, UnavailableError
from proto.monitoring.history import TIERS, History, NodeStats, choose_tier
from proto.monitoring.historypaths import (
    LOCAL_PATH,
    LOCAL_STATS_PATH,
    SPAN_SECONDS_DEFAULT,
    SPAN_SECONDS_MAX,
)
from proto.objects import Node
from proto.text import printable, quoted, whole_number
from worker.history.recorder import Recorder

replace = msgspec.structs.replace

ONE_NODE_SECONDS_MAX = 15.0
"""How long a request for one node's history waits for it."""
WARNINGS_MAX = 5
"""How many missing nodes the history of a service names."""
ROUTES_MAX = 25
"""Of how many routes a history adds up the requests; their names have to fit into a URL."""
_WARNING_CHARACTERS_MAX = 300
_UNTIL_MAX = 1 << 40


def _find_recorder(request: web.Request) -> Recorder:
    recorder = health_backend_of(request).history
    if recorder is None:
        raise UnavailableError("this daemon keeps no history")
    return recorder


def _parse_span(request: web.Request) -> int:
    text = request.query.get("seconds", "")
    seconds = whole_number(text) if text else SPAN_SECONDS_DEFAULT
    if seconds is None or not 0 < seconds <= SPAN_SECONDS_MAX:
        raise InvalidError(
            f"invalid value {quoted(text)} for seconds: use a whole number from 1 to "
            f"{SPAN_SECONDS_MAX}, which is 30 days"
        )
    return seconds


def _read_clock(request: web.Request) -> int:
    return int(request.app[CLOCK].wall()) + 1


async def read_local(request: web.Request) -> web.StreamResponse:
    """Return this node's records of the machine or of one service."""
    until = parse_moment(request.query.get("until", ""), "until") // 10**9
    if until > _UNTIL_MAX:
        raise InvalidError("invalid value for until: use seconds since the epoch")
    if routes := request.query.get("routes", "").split()[:ROUTES_MAX]:
        span = until or _read_clock(request), _parse_span(request)
        return json_response(await _find_recorder(request).read_requests(*span, routes))
    history = await _find_recorder(request).read(
        until or _read_clock(request),
        _parse_span(request),
        request.query.get("service", ""),
        with_services=flag(request, "services"),
    )
    return json_response(history)


async def measure_local(request: web.Request) -> web.StreamResponse:
    """Return what this node uses now."""
    return json_response(await _find_recorder(request).measure())


async def _fetch[T](request: web.Request, node: Node, target: str, kind: type[T]) -> T:
    """Ask another node for all that it has; the caller leaves out what the user may not see."""
    return await fetched(request, node, target, kind, rights=ADMINISTRATOR)


async def _fetch_history(
    request: web.Request,
    node: Node,
    until: int,
    seconds: int,
    service_id: str = "",
    *,
    with_services: bool = False,
) -> History:
    if node.id == backend_of(request).node_id:
        recorder = _find_recorder(request)
        history = await recorder.read(until, seconds, service_id, with_services=with_services)
    else:
        query = {
            "until": until,
            "seconds": seconds,
            "service": service_id,
            "services": int(with_services),
        }
        history = await _fetch(request, node, f"{LOCAL_PATH}?{urlencode(query)}", History)
    return replace(history, warnings=[_name_node(node, text) for text in history.warnings[:1]])


def _name_node(node: Node, text: str) -> str:
    text = printable(text, _WARNING_CHARACTERS_MAX)
    return text if text.startswith(f"node {node.name} ") else f"node {node.name}: {text}"


def _describe_silence(node: Node, seconds: float) -> str:
    return f"node {node.name} did not respond within {seconds:.0f} s"


async def _ask_nodes[T](
    nodes: list[Node], ask: Callable[[Node], Awaitable[T]]
) -> tuple[dict[str, T], dict[str, str]]:
    """Ask many nodes; return their results, and the reasons of those without one, by ID."""
    reasons: dict[str, str] = {}

    async def ask_one(node: Node) -> T:
        reasons[node.id] = _describe_silence(node, NODE_SECONDS_MAX)
        try:
            return await ask(node)
        except SwarmError as error:
            reasons[node.id] = _name_node(node, error.message)
            raise

    found, missing = await gathered(nodes, ask_one)
    return found, {key: reasons[key] for key in missing}


async def list_nodes(request: web.Request) -> web.StreamResponse:
    """Return what each node that the caller may see uses now."""
    backend = backend_of(request)
    visible = visibility_of(request).rows(backend.control().nodes.all(), node_resource)
    nodes = sorted(visible, key=lambda node: node.name)

    async def ask(node: Node) -> NodeStats:
        if node.id == backend.node_id:
            return await _find_recorder(request).measure()
        return await _fetch(request, node, LOCAL_STATS_PATH, NodeStats)

    found, reasons = await _ask_nodes(nodes, ask)
    rows = []
    for node in nodes:
        stats = found.get(node.id) or NodeStats(error=reasons[node.id])
        warning = stats.warning and _name_node(node, stats.warning)
        rows.append(replace(stats, id=node.id, name=node.name, warning=warning))
    return json_response(rows)


async def read_node(request: web.Request) -> web.StreamResponse:
    """Return a node's history, with those of its services whose use the caller may see."""
    control, seconds = backend_of(request).control(), _parse_span(request)
    node = control.nodes.get(node_ref(request, request.match_info["id"]))
    try:
        async with asyncio.timeout(ONE_NODE_SECONDS_MAX):
            history = await _fetch_history(
                *(request, node, _read_clock(request), seconds),
                with_services=flag(request, "services"),
            )
    except TimeoutError:
        raise UnavailableError(_describe_silence(node, ONE_NODE_SECONDS_MAX)) from None
    except UnavailableError as error:
        reason = _name_node(node, error.message)
        raise UnavailableError(f"{reason}; only that node has its history") from error
    rights, services = rights_of(request), control.view().services

    def is_shown(service_id: str) -> bool:
        service = services.get(service_id)
        if service is None:  # Nobody knows the collection of a removed service.
            return rights.is_admin
        collection = collection_of_service(service)
        return all(rights.allows(name, collection) for name in ("container.stats", "service.list"))

    return json_response(
        replace(
            history,
            services=[row for row in history.services if is_shown(row.id)],
            deployments=[row for row in history.deployments if is_shown(row.service_id)],
        )
    )


async def read_service(request: web.Request) -> web.StreamResponse:
    """Return a service's history. All nodes are asked, since any may have had one of its tasks."""
    control, seconds = backend_of(request).control(), _parse_span(request)
    service, until = control.services.get(request.match_info["id"]), _read_clock(request)
    nodes, records = sorted(control.nodes.all(), key=lambda node: node.name), ServiceRecords()

    async def ask(node: Node) -> str:
        history = await _fetch_history(request, node, until, seconds, service.id)
        records.add(history)
        return "".join(history.warnings)

    faults, reasons = await _ask_nodes(nodes, ask)
    faults |= {key: f"{reason}; any use on it is missing" for key, reason in reasons.items()}
    visibility, warnings = visibility_of(request), []
    used = {task.node_id for task in control.tasks.of(service.id)}
    for node in nodes:
        if faults[node.id] and visibility.shows(node_resource(node)):
            warnings.append(faults[node.id])
        elif faults[node.id] and node.id in used:  # Its tasks show this ID anyway.
            warnings.append(f"the use on node {node.id} is missing or incomplete")
    if (more := len(warnings) - WARNINGS_MAX) > 0:
        warnings[WARNINGS_MAX:] = [f"the use on {more} more nodes is missing or incomplete"]
    versions = control.view().spec_versions.find("service_id", service.id)
    stored = list_stored_deployments(service, versions)
    return json_response(
        History(
            since=until - seconds,
            until=until,
            step_seconds=TIERS[choose_tier(seconds)].step_seconds,
            points=records.list_points(),
            deployments=records.list_deployments(stored, until - seconds),
            warnings=warnings,
        )
    )


async def read_requests(request: web.Request) -> web.StreamResponse:
    """Return the requests of the present routes of a stack or a service, since it was created."""
    backend, seconds, until = backend_of(request), _parse_span(request), _read_clock(request)
    view, rights = backend.control().view(), rights_of(request)
    stack, named = request.query.get("stack"), view.services.get(request.query.get("service", ""))
    found = view.services.find("stack", stack) if stack else filter(None, [named])
    services = [
        service
        for service in visibility_of(request).rows(found, partial(resource_of, "service"))
        if rights.allows("container.stats", collection_of_service(service))
    ]
    # A label alone gives no route, and so none of the requests of its host.
    ids, claims = {service.id for service in services}, route_table(view).claims
    routes = sorted(
        {c.route.name for c in claims if c.route and not c.error and c.service_id in ids}
    )

    async def ask(node: Node) -> History:
        if node.id == backend.node_id:
            return await _find_recorder(request).read_requests(until, seconds, routes[:ROUTES_MAX])
        query = {"until": until, "seconds": seconds, "routes": " ".join(routes[:ROUTES_MAX])}
        return await _fetch(request, node, f"{LOCAL_PATH}?{urlencode(query)}", History)

    histories, reasons = await _ask_nodes(list(view.nodes) if routes else [], ask)
    step_seconds = TIERS[choose_tier(seconds)].step_seconds
    first = min((service.created_at for service in services), default=until) - step_seconds
    warnings = [f"the requests through {len(reasons)} of the nodes are missing"] * bool(reasons)
    warnings += [f"only the first {ROUTES_MAX} routes are counted"] * (len(routes) > ROUTES_MAX)
    return json_response(
        History(
            since=until - seconds,
            until=until,
            step_seconds=step_seconds,
            requests=sum_requests(histories.values(), first),
            warnings=warnings,
        )
    )
