"""The routes /doctor/v1: why something is as it is. Docker's Engine has none of them."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.requests import CLOCK, backend_of, json_response
from proto.address import PORT_MAX
from proto.errors import InvalidError
from proto.objects import OVERLAY
from proto.text import quoted, whole_number

if TYPE_CHECKING:
    from manager.doctor.findings import Finding
    from manager.doctor.tracing import Walk
    from scheduler import NodeAnswer

_HOST_LETTERS_MAX = 253


class _WireFinding(msgspec.Struct, frozen=True, rename="pascal"):
    """Something that is wrong; see `manager.doctor.findings.Finding`."""

    kind: str
    networks: tuple[str, ...]
    nodes: tuple[str, ...]
    problem: str
    remedy: str


class _WireNetwork(msgspec.Struct, frozen=True, rename="pascal"):
    """A tested network, with the number of nodes that have containers on it."""

    name: str
    nodes: int


class _WireHop(msgspec.Struct, frozen=True, rename="pascal"):
    """A step of a connection; see `manager.doctor.hops.Hop`."""

    name: str
    is_right: bool
    what: str
    remedy: str


class _WireWalk(msgspec.Struct, frozen=True, rename="pascal"):
    """The way of a connection from a task."""

    task: str
    node: str
    hops: tuple[_WireHop, ...]


class _WireAnswer(msgspec.Struct, frozen=True, rename="pascal"):
    """What a node says to another task of a service; see `scheduler.NodeAnswer`.

    `ID` and `Name` are those of the node, or of the service if the question was about one node.
    """

    i_d: str
    name: str
    turn: int
    obstacle: str
    service_tasks: int
    tasks: int
    free_nano_cpus: int
    free_memory_bytes: int


class _WireDiagnosis(msgspec.Struct, frozen=True, rename="pascal"):
    """The answer to a test of networks."""

    networks: tuple[_WireNetwork, ...]
    findings: tuple[_WireFinding, ...]


def _to_wire(one: Finding) -> _WireFinding:
    return _WireFinding(one.kind, one.networks, one.nodes, one.problem, one.remedy)


async def networks(request: web.Request) -> web.StreamResponse:
    """Test the overlay network that `name` says, or all, between all their nodes."""
    backend = backend_of(request)
    control = backend.control().networks
    name = request.query.get("name", "")
    chosen = [control.get(name)] if name else control.all()
    tested = [one for one in chosen if one.spec.driver == OVERLAY]
    if name and not tested:
        raise InvalidError(
            f"network {name} uses the driver {chosen[0].spec.driver}, which carries no traffic "
            "between nodes: there is nothing to test"
        )
    diagnosis = await backend.doctor().diagnose(tested)
    answer = _WireDiagnosis(
        networks=tuple(_WireNetwork(*one) for one in sorted(diagnosis.nodes.items())),
        findings=tuple(map(_to_wire, diagnosis.findings)),
    )
    return json_response(answer)


async def trace(request: web.Request) -> web.StreamResponse:
    """Follow a TCP connection from the tasks of `service` to `port` of `host`."""
    backend = backend_of(request)
    service = backend.control().services.get(_parameter(request, "service"))
    text = _parameter(request, "port")
    port = whole_number(text)
    if not port or port > PORT_MAX:
        raise InvalidError(f"invalid port {quoted(text)}: use a number from 1 to {PORT_MAX}")
    host = _parameter(request, "host")
    if len(host) > _HOST_LETTERS_MAX:
        raise InvalidError(f"the host has {len(host)} characters: the limit is 253")
    walks = await backend.doctor().tracer.trace(service, host, port)
    return json_response([_walk_to_wire(one) for one in walks])


def _parameter(request: web.Request, name: str) -> str:
    value = request.query.get(name, "")
    if not value:
        raise InvalidError(f"the parameter {name} is missing: add it to the query")
    return value


def _walk_to_wire(one: Walk) -> _WireWalk:
    hops = tuple(_WireHop(hop.name, hop.is_right, hop.what, hop.remedy) for hop in one.hops)
    return _WireWalk(one.task, one.node, hops)


async def placement(request: web.Request) -> web.StreamResponse:
    """Say where the next task of `service` would go, or which ones would come to `node`."""
    control, now = backend_of(request).control(), request.app[CLOCK].wall()
    if "node" in request.query:
        of_services = await asyncio.to_thread(
            control.nodes.explain, _parameter(request, "node"), now
        )
        return json_response(
            [_answer_to_wire(one.id, one.spec.name, answer) for one, answer in of_services]
        )
    of_nodes = await asyncio.to_thread(
        control.services.explain, _parameter(request, "service"), now
    )
    return json_response(
        [_answer_to_wire(one.id, one.description.hostname, answer) for one, answer in of_nodes]
    )


def _answer_to_wire(object_id: str, name: str, answer: NodeAnswer) -> _WireAnswer:
    return _WireAnswer(
        i_d=object_id,
        name=name,
        turn=answer.turn,
        obstacle=answer.obstacle,
        service_tasks=answer.service_tasks,
        tasks=answer.tasks,
        free_nano_cpus=answer.free_nano_cpus,
        free_memory_bytes=answer.free_memory_bytes,
    )


async def scaling(request: web.Request) -> web.StreamResponse:
    """Say why `service`, which is scaled by itself, has as many tasks as it has."""
    control = backend_of(request).control()
    service = control.services.get(_parameter(request, "service"))
    return json_response({"Verdict": control.scaling.get(service.id, "")})


async def node_checks(request: web.Request) -> web.StreamResponse:
    """Check this node. The path is not below /doctor, since that is the leader's to answer."""
    return json_response(await backend_of(request).check_node())


async def cluster_checks(request: web.Request) -> web.StreamResponse:
    """Check the cluster and all its nodes."""
    return json_response(await backend_of(request).check_cluster())


ROUTES = (
    ("GET", "/checks/v1", node_checks),
    ("GET", "/doctor/v1/cluster", cluster_checks),
    ("GET", "/doctor/v1/networks", networks),
    ("GET", "/doctor/v1/placement", placement),
    ("GET", "/doctor/v1/scaling", scaling),
    ("GET", "/doctor/v1/trace", trace),
)
