"""The handler that plans the replication of a stack."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from engine.fairness.admission import run_in_thread
from engine.gate.rights import rights_of
from engine.http.requests import CLOCK, json_response
from engine.nodes.resources.inventory import refresh_names
from engine.routes.services.survival import judge_services, list_shown
from engine.volumes.replication.changes import get_store
from engine.volumes.replication.local import ask_nodes
from manager.store.volumes.replicated.rows import list_stack_volumes
from manager.store.volumes.rows import list_bindings
from manager.survival import replicating
from manager.survival.lookups import look_up_hosts
from proto.errors import InvalidError, NotFoundError
from proto.text import quoted
from proto.volumes.replication.wire import WireStackPlan


async def plan_stack(request: web.Request) -> web.StreamResponse:
    """Say what would let a stack survive the loss of a node."""
    stack, store = request.query.get("stack", ""), get_store(request)
    services = list_shown(request, store.view().services.find("stack", stack) if stack else ())
    if not services:
        raise NotFoundError("stack", stack, f"nothing found in stack: {quoted(stack)}")
    sizes = {}
    for name, _, size in (text.partition("=") for text in request.query.getall("size", ())):
        if not size:
            raise InvalidError(f"invalid size {quoted(name)}: use VOLUME=SIZE, such as db=20G")
        sizes[name] = size
    wanted = replicating.Request(stack, request.query.get("maxLoss", ""), sizes)
    # A volume may have got its first data since its node's last report.
    bound = (row for service in services for row, _ in list_bindings(store.view(), service))
    await refresh_names(request, {row.name for row in bound})
    services = list_shown(request, store.view().services.find("stack", stack))
    names = [row.name for row, _ in replicating.list_local(store.view(), services).values()]
    found = await ask_nodes(request, names) if names else {}
    rights, view, now = rights_of(request), store.view(), request.app[CLOCK].wall()
    decide = partial(replicating.plan_steps, view, rights, services, wanted, found=found, now=now)
    plan = await run_in_thread(request, decide)
    planned = list(filter(None, (plan.view.services.get(service.id) for service in services)))
    lookups = await look_up_hosts(services)
    fates = await judge_services(request, plan.view, planned, lookups, is_plan=True)
    volumes = list_stack_volumes(plan.view, stack)
    return json_response(
        WireStackPlan(
            steps=tuple(plan.steps),
            obstacles=tuple(plan.obstacles),
            volumes=tuple(row.name for row in volumes if rights.knows("volume", row.collection)),
            fates=tuple(fates),
        )
    )
