"""The routes that reboot nodes in turn. Docker's Engine has none."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from engine.consistency.attempts import Kind
from engine.fairness.admission import run_in_thread
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.state import transact
from engine.gate.targets import SWARM
from engine.http.requests import backend_of, body_decoder, flag, json_response
from gotext.timestamps import rfc3339
from manager.reboots.plan import Plan, begin_run, make_plan
from manager.reboots.state import cancel_run, get_run, name_node
from manager.survival.lookups import look_up_hosts
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.monitoring.rebootwire import (
    PLAN_PATH,
    RUN_PATH,
    RebootRequest,
    WireRebootNode,
    WireRebootOutage,
    WireRebootPlan,
    WireRebootRun,
)


async def _make_plan(request: web.Request, refs: list[str], *, if_needed: bool) -> Plan:
    backend = backend_of(request)
    view, leader = backend.control().view(), NodeID(backend.node_id)
    lookups = await look_up_hosts(view.services.find("routed", True))
    decide = partial(make_plan, view, refs, leader, lookups, if_needed=if_needed)
    return await run_in_thread(request, decide)


async def plan(request: web.Request) -> web.StreamResponse:
    """Say in which order nodes would reboot, and what that would interrupt."""
    refs = request.query.getall("node", [])
    found = await _make_plan(request, refs, if_needed=flag(request, "ifNeeded"))
    nodes = (
        WireRebootNode(
            id=node.id,
            name=node.name,
            reason=node.description.boot.need if node.description.boot else "",
            outages=tuple(WireRebootOutage(subject=o.subject, message=o.text) for o in outages),
        )
        for node, outages in found.turns
    )
    skipped = (WireRebootNode(id=n.id, name=n.name, reason=reason) for n, reason in found.skipped)
    return json_response(WireRebootPlan(nodes=tuple(nodes), skipped=tuple(skipped)))


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the last run."""
    view = backend_of(request).control().view()
    if (run := get_run(view)) is None:
        return json_response(WireRebootRun())
    return json_response(
        WireRebootRun(
            state=run.outcome.value,
            started_at=rfc3339(run.started_at),
            done=tuple(name_node(view, node_id) for node_id in run.done),
            left=tuple(name_node(view, turn.node_id) for turn in run.turns),
            step=run.turns[0].step.value if run.turns else "",
            message=run.message,
            is_cancelled=run.is_cancelled,
        )
    )


async def begin(request: web.Request) -> web.StreamResponse:
    """Begin a run."""
    asked = await body_decoder(RebootRequest)(request)
    if not asked.nodes:
        raise InvalidError("no node was named: list those of the plan in Nodes")
    found = await _make_plan(request, list(asked.nodes), if_needed=False)
    await transact(request, lambda tx: begin_run(tx, found, asked.accepted))
    return await inspect(request)


async def cancel(request: web.Request) -> web.StreamResponse:
    """End the run."""
    await transact(request, cancel_run)
    return await inspect(request)


def _audit_details(_request: web.Request, asked: RebootRequest) -> dict[str, str]:
    return {"nodes": ",".join(asked.nodes)}


ROUTES = (
    Route(
        *("GET", PLAN_PATH, plan, "node.reboot", SWARM),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Plan the reboot of nodes in turn.",
            query={
                "node": "A node; may be repeated. All nodes by default.",
                "ifNeeded": "Only the nodes that need a reboot.",
            },
            response=WireRebootPlan,
        ),
    ),
    Route(
        *("GET", RUN_PATH, inspect, "node.reboot", SWARM),
        consistency=Consistency.FRESH,
        doc=Doc("Describe the last reboot of nodes.", response=WireRebootRun),
    ),
    Route(
        *("POST", RUN_PATH, begin, "node.reboot", SWARM),
        place=Place.LEADER,
        retry=Kind.ONCE,
        body=Body(body_decoder(RebootRequest)),
        audit_details=_audit_details,
        doc=Doc("Reboot nodes in turn.", request=RebootRequest, response=WireRebootRun),
    ),
    Route(
        *("DELETE", RUN_PATH, cancel, "node.reboot", SWARM),
        place=Place.LEADER,
        retry=Kind.ONCE,
        doc=Doc(
            "Cancel the reboot, or dismiss its failure. It first waits for a node that is away, "
            "unless it is cancelled again.",
            response=WireRebootRun,
        ),
    ),
)
