"""How tasks move to emptier nodes, and the order to do so. Docker's Engine has none of these."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.requests import backend_of, json_response
from proto.errors import InvalidError
from proto.objects import Node
from proto.text import quoted, whole_number

if TYPE_CHECKING:
    from manager.control.balance import PlannedMove

MOVES_MAX = 1000


class _WireMove(msgspec.Struct, frozen=True, rename="pascal"):
    """A task that moves; `Name` is that of its slot, `From` and `To` are names of nodes."""

    service_i_d: str
    name: str
    from_: str = msgspec.field(name="From")
    to: str


def _to_wire(moves: Iterable[PlannedMove], nodes: Iterable[Node]) -> list[_WireMove]:
    names = {node.id: node.name for node in nodes}
    return [
        _WireMove(
            service_i_d=one.service.id,
            name=f"{one.service.spec.name}.{one.move.task.slot}",
            from_=names.get(one.move.task.node_id, one.move.task.node_id),
            to=names.get(one.move.node_id, one.move.node_id),
        )
        for one in moves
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
    moves = await asyncio.to_thread(control.services.balance, service, moves_max)
    return json_response(_to_wire(moves, control.nodes.all()))


async def rebalance(request: web.Request) -> web.StreamResponse:
    """Move tasks of `service`, or of all services, to emptier nodes; say which."""
    control = backend_of(request).control()
    moves = await control.services.rebalance(request.query.get("service", ""), _moves_max(request))
    return json_response(_to_wire(moves, control.nodes.all()))


ROUTES = (
    ("GET", "/doctor/v1/balance", planned),
    ("POST", "/services/rebalance", rebalance),
)
