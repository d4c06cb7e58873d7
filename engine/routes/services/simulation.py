"""The route that says what the cluster would do after a change. Docker's Engine has none."""

from __future__ import annotations

import random
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.fairness.admission import run_in_thread
from engine.gate.nodes import lookup_node
from engine.gate.policy import Resource
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import (
    Scope,
    Target,
    listed,
)
from engine.gate.visibility import Visibility, visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from engine.routes.services.services import SERVICE_IN_QUERY
from manager.store import View
from proto.errors import InvalidError, ResourceExhaustedError
from proto.ids import NodeID, ServiceID
from proto.services.survival import Fate
from proto.system.pacing import Breaks
from proto.text import quoted, whole_number

if TYPE_CHECKING:
    from manager.orchestrator.simulation import Forecast

# ruff: noqa: PLC0415 -- Simulations are rare, and only managers run them.

WORK_SECONDS_MAX = 30.0
"""How long a manager works on a simulation at most."""
# Simulations take processor time from everything else that the manager does, so there is one at a
# time. It goes on when its client has gone, so its own thread gives the lock back.
_only_one = threading.Lock()


class _WireArrival(msgspec.Struct, frozen=True, rename="pascal"):
    """A task that a node would be given; `Seconds` is null if it would not run in an hour."""

    name: str
    from_: str = msgspec.field(name="From")
    to: str
    seconds: float | None


class _WireShortage(msgspec.Struct, frozen=True, rename="pascal"):
    """Tasks of a service that would find no place."""

    service: str
    tasks: int
    reason: str


class _WireForecast(msgspec.Struct, frozen=True, rename="pascal"):
    """What would happen. Without `HasQuorum`, no task starts or moves.

    `Applications` say what the loss of the killed nodes does to each.
    """

    tasks: tuple[_WireArrival, ...]
    waiting: tuple[_WireShortage, ...]
    seconds: float
    is_settled: bool
    has_quorum: bool = True
    applications: tuple[Fate, ...] = ()


async def simulate(request: web.Request) -> web.StreamResponse:
    """Say what `kill`, `drain`, `scale` (web=5) and `image` (web=web:2) would lead to."""
    from engine.routes.services.survival import list_shown
    from manager.control.hypothetical_changes import Supposition, keeps_quorum
    from manager.orchestrator.simulation import Simulation
    from manager.survival.copies import fail_over
    from manager.survival.fates import Forecaster
    from manager.survival.lookups import look_up_hosts

    control = backend_of(request).control()
    query = request.query
    what = Supposition(
        killed=tuple(query.getall("kill", ())),
        drained=tuple(query.getall("drain", ())),
        scaled={name: _count(name, text) for name, text in _pairs(request, "scale").items()},
        images=_pairs(request, "image"),
    )
    shown = list_shown(request, control.view().services) if what.killed else []
    lookups = await look_up_hosts(shown)
    clock = request.app[CLOCK]
    now, until = clock.wall(), clock.monotonic() + WORK_SECONDS_MAX
    rng = random.Random(0)  # noqa: S311 -- a question that is asked again gets the same answer
    take_break = Breaks()
    visibility = visibility_of(request)

    def checkpoint() -> None:
        take_break()
        if clock.monotonic() > until:
            raise ResourceExhaustedError(
                f"the simulation timed out after {WORK_SECONDS_MAX:g} s: simulate a smaller "
                "change, such as fewer replicas"
            )

    def foretell() -> _WireForecast:
        if not _only_one.acquire(blocking=False):
            raise ResourceExhaustedError(
                "this manager is busy with another simulation: try again in a moment"
            )
        try:
            view, killed = control.suppose(what)
            services = filter(None, (view.services.get(service.id) for service in shown))
            forecaster = Forecaster(view, services, now, lookups=lookups, checkpoint=checkpoint)
            fates = tuple(forecaster.judge(killed))
            if not keeps_quorum(view, killed):
                return _WireForecast((), (), 0.0, True, has_quorum=False, applications=fates)
            simulation = Simulation(view, now=now, rng=rng, fail_over=fail_over)
            wire = _to_wire(simulation.run(killed, checkpoint=checkpoint), view, visibility)
            return msgspec.structs.replace(wire, applications=fates)
        finally:
            _only_one.release()

    return json_response(await run_in_thread(request, foretell))


def _pairs(request: web.Request, name: str) -> dict[str, str]:
    pairs = {}
    for text in request.query.getall(name, ()):
        service, is_given, value = text.partition("=")
        if not service or not is_given or not value:
            raise InvalidError(f"invalid value {quoted(text)} for {name}: use SERVICE=VALUE")
        pairs[service] = value
    return pairs


def _count(service: str, text: str) -> int:
    count = whole_number(text)
    if count is None:
        raise InvalidError(f"invalid number of replicas {quoted(text)} for service {service}")
    return count


def _to_wire(forecast: Forecast, view: View, visibility: Visibility) -> _WireForecast:
    services = {service.id: service.spec.name for service in view.services}
    nodes: Mapping[NodeID, str] = {node.id: node.name for node in view.nodes}

    def mentioned(service_id: ServiceID, *node_ids: NodeID) -> list[Resource]:
        named = (
            Resource("node", node_id, nodes.get(node_id, "")) for node_id in node_ids if node_id
        )
        return [Resource("service", service_id, services[service_id]), *named]

    arrivals = visibility.reports(
        forecast.arrivals, lambda task: mentioned(task.service_id, task.node_id, task.came_from)
    )
    shortages = visibility.reports(forecast.shortages, lambda short: mentioned(short.service_id))
    return _WireForecast(
        tasks=tuple(
            _WireArrival(
                name=f"{services[arrival.service_id]}.{arrival.slot or nodes[arrival.node_id]}",
                from_=nodes.get(arrival.came_from, arrival.came_from),
                to=nodes[arrival.node_id],
                seconds=arrival.seconds,
            )
            for arrival in arrivals
        ),
        waiting=tuple(
            _WireShortage(services[shortage.service_id], shortage.tasks, shortage.reason)
            for shortage in shortages
        ),
        seconds=forecast.seconds,
        is_settled=forecast.is_settled,
    )


def _values(request: web.Request, *names: str) -> list[str]:
    return [value for name in names for value in request.query.getall(name, ())]


_NODES = Target(
    "node", Scope.EXISTING, lambda request, _body: _values(request, "kill", "drain"), lookup_node
)
_SERVICES = msgspec.structs.replace(
    SERVICE_IN_QUERY,
    references=lambda request, _body: [
        pair.partition("=")[0] for pair in _values(request, "scale", "image")
    ],
)


ROUTES = (
    Route(
        "GET",
        "/doctor/v1/simulation",
        simulate,
        "swarm.simulate",
        listed("service"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        related=(_NODES, _SERVICES),
        doc=Doc(
            "Predict the outcome of hypothetical changes. Each parameter may be repeated.",
            query={
                "kill": "A node that fails.",
                "drain": "A node that is drained.",
                "scale": "SERVICE=REPLICAS.",
                "image": "SERVICE=IMAGE.",
            },
            response=_WireForecast,
        ),
    ),
)
