"""Tells a caller what becomes of its applications if a node dies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from engine.fairness.admission import run_in_thread
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from engine.routes.cluster.hidden_nodes import replace_hidden_names
from engine.routes.cluster.nodes import hidden_nodes
from manager.access.places import collection_of_service
from manager.store import View
from manager.survival.fates import Forecaster
from manager.survival.lookups import look_up_hosts
from manager.survival.names import Lookup
from manager.survival.reports import warn_of_stops
from proto.errors import InvalidError
from proto.objects import Service
from proto.services.survival import Fate
from proto.system.pacing import Breaks


def list_shown(request: web.Request, services: Iterable[Service]) -> list[Service]:
    """Return the services that the caller may see."""
    describe = partial(resource_of, "service")
    return list(visibility_of(request).rows_in(services, describe, collection_of_service))


async def judge_services(
    request: web.Request,
    view: View,
    services: Sequence[Service],
    lookups: Mapping[str, Lookup],
    *,
    is_plan: bool = False,
) -> list[Fate]:
    """Return the fates for each node. A hidden one appears only if its loss does harm."""
    now, hidden = request.app[CLOCK].wall(), hidden_nodes(request)

    def judge() -> list[Fate]:
        forecaster = Forecaster(
            view, services, now, lookups=lookups, is_plan=is_plan, checkpoint=Breaks()
        )
        return forecaster.judge_each_node()

    ids = {node.name: node.id for node in hidden}
    return [
        replace(
            fate,
            node=ids.get(fate.node, fate.node),
            reasons=tuple(
                replace(r, text=replace_hidden_names(r.text, hidden)) for r in fate.reasons
            ),
        )
        for fate in await run_in_thread(request, judge)
        if fate.node not in ids or fate.effect == "stops" or fate.loss_seconds or fate.lost_volumes
    ]


async def list_fates(request: web.Request) -> web.StreamResponse:
    """List the fates of a stack or a service."""
    view, query = backend_of(request).control().view(), request.query
    if not (query.get("stack") or query.get("service")):
        raise InvalidError("name a stack or a service")
    if stack := query.get("stack"):
        services = list_shown(request, view.services.find("stack", stack))
    else:
        services = list_shown(request, filter(None, [view.services.get(query["service"])]))
    return json_response(
        await judge_services(request, view, services, await look_up_hosts(services))
    )


async def list_plan_warnings(request: web.Request, view: View, stack: str) -> list[str]:
    """Name the nodes whose loss would stop a stack as it is deployed in `view`."""
    services = list(view.services.find("stack", stack))
    fates = await judge_services(request, view, services, {}, is_plan=True)
    return warn_of_stops(view, services, fates)
