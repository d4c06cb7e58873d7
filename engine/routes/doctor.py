"""The routes /doctor/v1: why something is as it is. Docker's Engine has none of them."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.fairness.admission import run_in_thread
from engine.gate.nodes import lookup_node, node_resource
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import (
    in_query,
    listed,
    resource_of,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, health_backend_of, json_response
from engine.routes.networks import lookup_cluster_network
from engine.routes.services.services import SERVICE_IN_QUERY
from proto.errors import InvalidError
from proto.monitoring.checks import Check
from proto.objects import OVERLAY
from proto.parsing.address import PORT_MAX
from proto.text import quoted, whole_number

if TYPE_CHECKING:
    from manager.doctor.findings import Finding
    from manager.doctor.tracing import Walk
    from scheduler import NodeAnswer

_HOST_LETTERS_MAX = 253
_NAMED_IN_FINDINGS = ("client", "container", "network", "node", "service", "volume")


class _WireDoctorFinding(msgspec.Struct, frozen=True, rename="pascal"):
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
    findings: tuple[_WireDoctorFinding, ...]


class _WireScaling(msgspec.Struct, frozen=True, rename="pascal"):
    """Why a service has as many tasks as it has."""

    verdict: str


def _mentioned(finding: Finding) -> list[Resource]:
    return [
        *(Resource("network", name=name) for name in finding.networks),
        *(Resource("node", name=name) for name in finding.nodes),
    ]


def _checks_response(request: web.Request, checks: Iterable[Check]) -> web.Response:
    """Answer with the visible checks. The text of a finding may name any object."""

    def mentioned(check: Check) -> list[Resource]:
        nodes = (Resource("node", name=name) for name in check.nodes)
        anything = () if check.grade == "ok" else map(Resource, _NAMED_IN_FINDINGS)
        return [Resource("check", name=check.topic), *nodes, *anything]

    return json_response(visibility_of(request).reports(checks, mentioned))


def _to_wire(one: Finding) -> _WireDoctorFinding:
    return _WireDoctorFinding(one.kind, one.networks, one.nodes, one.problem, one.remedy)


async def networks(request: web.Request) -> web.StreamResponse:
    """Test the overlay network that `name` says, or all, between all their nodes."""
    backend = health_backend_of(request)
    control = backend.control().networks
    name = request.query.get("name", "")
    visibility = visibility_of(request)
    chosen = (
        [control.get(name)]
        if name
        else [
            network
            for network in visibility.rows(control.all(), partial(resource_of, "network"))
            if rights_of(request).allows("network.diagnose", network.collection)
        ]
    )
    tested = [one for one in chosen if one.spec.driver == OVERLAY]
    if name and not tested:
        raise InvalidError(
            f"network {name} uses the driver {chosen[0].spec.driver}, which carries no traffic "
            "between nodes: there is nothing to test"
        )
    diagnosis = await backend.doctor().diagnose(tested)
    answer = _WireDiagnosis(
        networks=tuple(_WireNetwork(*one) for one in sorted(diagnosis.nodes.items())),
        findings=tuple(map(_to_wire, visibility.reports(diagnosis.findings, _mentioned))),
    )
    return json_response(answer)


async def trace(request: web.Request) -> web.StreamResponse:
    """Follow a TCP connection from the tasks of `service` to `port` of `host`."""
    backend = health_backend_of(request)
    service = backend.control().services.get(_parameter(request, "service"))
    text = _parameter(request, "port")
    port = whole_number(text)
    if not port or port > PORT_MAX:
        raise InvalidError(f"invalid port {quoted(text)}: use a number from 1 to {PORT_MAX}")
    host = _parameter(request, "host")
    if len(host) > _HOST_LETTERS_MAX:
        raise InvalidError(f"the host has {len(host)} characters: the limit is 253")
    walks = await backend.doctor().tracer.trace(service, host, port)
    shown = visibility_of(request).rows(walks, lambda walk: Resource("node", name=walk.node))
    return json_response([_walk_to_wire(walk) for walk in shown])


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
    visibility = visibility_of(request)
    if "node" in request.query:
        of_services = await run_in_thread(
            request, partial(control.nodes.explain, _parameter(request, "node"), now)
        )
        services = visibility.rows(of_services, lambda pair: resource_of("service", pair[0]))
        return json_response(
            [_answer_to_wire(one.id, one.spec.name, answer) for one, answer in services]
        )
    of_nodes = await run_in_thread(
        request, partial(control.services.explain, _parameter(request, "service"), now)
    )
    nodes = visibility.rows(of_nodes, lambda pair: node_resource(pair[0]))
    return json_response(
        [_answer_to_wire(one.id, one.description.hostname, answer) for one, answer in nodes]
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
    return json_response(_WireScaling(control.scaling.get(service.id, "")))


async def node_checks(request: web.Request) -> web.StreamResponse:
    """Check this node. The path is not below /doctor, since that is the leader's to answer."""
    return _checks_response(request, await health_backend_of(request).check_node())


async def cluster_checks(request: web.Request) -> web.StreamResponse:
    """Check the cluster and all its nodes."""
    return _checks_response(request, await health_backend_of(request).check_cluster())


ROUTES = (
    Route(
        "GET",
        "/checks/v1",
        node_checks,
        "doctor.check",
        listed("check"),
        doc=Doc("Check this node.", response=list[Check]),
    ),
    Route(
        "GET",
        "/doctor/v1/cluster",
        cluster_checks,
        "doctor.check",
        listed("check"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc("Check the cluster and all its nodes.", response=list[Check]),
    ),
    Route(
        "GET",
        "/doctor/v1/networks",
        networks,
        "network.diagnose",
        listed("network"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        related=(in_query("network", "name", lookup_cluster_network),),
        doc=Doc(
            "Test overlay networks between their nodes.",
            query={"name": "The network; all by default."},
            response=_WireDiagnosis,
        ),
    ),
    Route(
        "GET",
        "/doctor/v1/placement",
        placement,
        "service.explain",
        listed("service"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        related=(SERVICE_IN_QUERY, in_query("node", "node", lookup_node)),
        doc=Doc(
            "Explain where a task would be placed.",
            query={
                "service": "List the nodes for this service.",
                "node": "List the services for this node instead.",
            },
            response=list[_WireAnswer],
        ),
    ),
    Route(
        "GET",
        "/doctor/v1/scaling",
        scaling,
        "service.explain",
        SERVICE_IN_QUERY,
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Explain the autoscaler's decision.",
            query={"service": "The service."},
            response=_WireScaling,
        ),
    ),
    Route(
        "GET",
        "/doctor/v1/trace",
        trace,
        "service.trace",
        SERVICE_IN_QUERY,
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        is_audited=True,
        audited_query=("host", "port"),
        doc=Doc(
            "Trace a TCP connection from a service's tasks.",
            query={
                "service": "The service that connects.",
                "host": "The name or address to connect to.",
                "port": "The port to connect to.",
            },
            response=list[_WireWalk],
        ),
    ),
)
