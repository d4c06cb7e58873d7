"""How tasks move to emptier nodes, and the order to do so. Docker's Engine has none of these."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.fairness.admission import run_in_thread
from engine.gate.policy import Resource
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import (
    listed,
    resource_of,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import backend_of, json_response
from engine.routes.services.services import SERVICE_IN_QUERY
from proto.errors import InvalidError
from proto.objects import Node
from proto.text import quoted, whole_number

if TYPE_CHECKING:
    from manager.control.services.rebalance import PlannedMove

MOVES_MAX = 1000


class _WireMove(msgspec.Struct, frozen=True, rename="pascal"):
    """A task that moves; `Name` is that of its slot, `From` and `To` are names of nodes."""

    service_i_d: str
    name: str
    from_: str = msgspec.field(name="From")
    to: str


def _to_wire(
    request: web.Request, moves: Iterable[PlannedMove], nodes: Iterable[Node]
) -> list[_WireMove]:
    names = {node.id: node.name for node in nodes}

    def mentioned(planned_move: PlannedMove) -> Iterable[Resource]:
        yield resource_of("service", planned_move.service)
        for node_id in (planned_move.move.task.node_id, planned_move.move.node_id):
            yield Resource("node", node_id, names.get(node_id, ""))

    return [
        _WireMove(
            service_i_d=step.service.id,
            name=f"{step.service.spec.name}.{step.move.task.slot}",
            from_=names.get(step.move.task.node_id, step.move.task.node_id),
            to=names.get(step.move.node_id, step.move.node_id),
        )
        for step in visibility_of(request).reports(moves, mentioned)
    ]


def _moves_max(request: web.Request) -> int:
    text = request.query.get("moves", "")
    count = whole_number(text) if text else MOVES_MAX
    if not count or count > MOVES_MAX:
        raise InvalidError(
            f"invalid number of moves {quoted(text)}: use a number from 1 to {MOVES_MAX}"
        )
    return count


async def planned(request: web.Request) -> web.StreamResponse:
    """Say which tasks of `service`, or of all services, a rebalancing would move."""
    control = backend_of(request).control()
    service, moves_max = request.query.get("service", ""), _moves_max(request)
    moves = await run_in_thread(request, partial(control.services.balance, service, moves_max))
    return json_response(_to_wire(request, moves, control.nodes.all()))


async def rebalance(request: web.Request) -> web.StreamResponse:
    """Move tasks of `service`, or of all services, to emptier nodes; say which."""
    control = backend_of(request).control()
    moves = await control.services.rebalance(request.query.get("service", ""), _moves_max(request))
    return json_response(_to_wire(request, moves, control.nodes.all()))


_QUERY = {
    "service": "The service; all services by default.",
    "moves": f"The maximum number of moves, up to {MOVES_MAX}.",
}


ROUTES = (
    Route(
        "GET",
        "/doctor/v1/balance",
        planned,
        "service.explain",
        listed("service"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        related=(SERVICE_IN_QUERY,),
        doc=Doc(
            "List the tasks that rebalancing would move.", query=_QUERY, response=list[_WireMove]
        ),
    ),
    Route(
        "POST",
        "/services/rebalance",
        rebalance,
        "service.rebalance",
        SERVICE_IN_QUERY,
        place=Place.LEADER,
        retry=Kind.ONCE,
        audited_query=("moves",),
        doc=Doc(
            "Move tasks to emptier nodes, and list them.", query=_QUERY, response=list[_WireMove]
        ),
    ),
)
