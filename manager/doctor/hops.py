"""Concludes where a connection from a service's container ends, and what helps. Pure.

A connection passes these hops: the name, the service's address, the tunnel to another node, and the
task. Each is judged by itself, so that one task of several that fails is found as well.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import assert_never

import msgspec

from manager.doctor.findings import HEALING, Finding, described
from proto.ids import ContainerID, NodeID
from proto.networking.examination import ProgramPort, TracedContainer, TraceReport

ADDRESSES_MAX = 5
"""How many addresses of a name are written out."""


class Hop(msgspec.Struct, frozen=True):
    """One step on a connection's way.

    Attributes:
        name: "name", "service", "tunnel", "task", "connection", or "node" if the node of the
            container that asks did not answer.
        is_right: whether the connection passes it.
        what: what was found, as a sentence.
        remedy: what helps, as a sentence; "" if nothing is wrong, or an earlier hop has said it.
    """

    name: str
    is_right: bool
    what: str
    remedy: str = ""


class Holder(msgspec.Struct, frozen=True):
    """Who has an address: a task or container with its node's host name, or a service."""

    name: str
    node: str = ""
    node_id: NodeID = NodeID("")
    container_id: ContainerID = ContainerID("")


Ports = Mapping[str, Sequence[ProgramPort]]
"""Where the programs of containers listen, by the container's address."""


class Trip(msgspec.Struct, frozen=True, kw_only=True):
    """A connection that a container is to open, and what the managers know of its way.

    Attributes:
        service: the name of the service whose container asks.
        node: the host name of its node.
        host: the name or the address to connect to.
        port: the TCP port.
        holders: by address, who is on the networks of the service.
        names: the names of services and their aliases on the networks of the service, in lower
            case.
        namesake: the names of the networks of the service that is called `host`; None if there is
            no such service.
    """

    service: str
    node: str = ""
    host: str
    port: int
    holders: Mapping[str, Holder] = {}
    names: frozenset[str] = frozenset()
    namesake: tuple[str, ...] | None = None


NOTHING_KNOWN: Ports = MappingProxyType({})


def hops_of(
    trip: Trip, report: TraceReport, findings: Sequence[Finding] = (), ports: Ports = NOTHING_KNOWN
) -> list[Hop]:
    """Return the hops of a connection, in its order.

    Args:
        trip: the connection.
        report: what the node of the container has found.
        findings: what is wrong between the nodes of the network, if that was tested.
        ports: where programs listen, as far as containers have refused connections.
    """
    hops = _of_name(trip, report)
    if not report.addresses:
        return hops
    if report.network_id:
        hops += _of_services(trip, report)
        hops += _of_tunnels(trip, report, findings)
        hops += [_of_task(trip, one, ports.get(one.address)) for one in _containers(trip, report)]
    is_explained = not all(hop.is_right for hop in hops)
    return _said_once([*hops, _of_connection(trip, report, is_explained=is_explained)])


def _said_once(hops: Iterable[Hop]) -> list[Hop]:
    """Leave out a remedy that an earlier hop has, as when all tasks of a service fail alike."""
    said: set[str] = set()
    result = []
    for hop in hops:
        result.append(Hop(hop.name, hop.is_right, hop.what) if hop.remedy in said else hop)
        said.add(hop.remedy)
    return result


def has_broken_tunnel(trip: Trip, report: TraceReport) -> bool:
    """Return whether a test of the network may tell why the connection fails."""
    return not all(hop.is_right for hop in _of_tunnels(trip, report, ()))


def _of_name(trip: Trip, report: TraceReport) -> list[Hop]:
    host = trip.host
    match report.lookup:
        case "address":
            return []
        case "found":
            more = len(report.addresses) - ADDRESSES_MAX
            rest = f" and {more} more" if more > 0 else ""
            shown = ", ".join(report.addresses[:ADDRESSES_MAX])
            return [Hop("name", True, f"{host} resolves to {shown}{rest}.")]
        case "empty":
            what = f"{host} has no address: the service has no running, healthy task."
            remedy = f"See swarm service ps {host.removeprefix('tasks.')}"
        case "unknown" | "failed" | "silent" if host.lower() in trip.names:
            what = f"The container's DNS server, 127.0.0.11, did not answer the query for {host}."
            remedy = (
                "If this persists for more than a few seconds, see the log of swarmd on "
                f"{trip.node}."
            )
        case "unknown":
            what, remedy = _unknown(trip)
        case "failed" | "silent":
            what, remedy = _unknown(trip)
            what += " The upstream DNS servers cannot resolve it either, or are not responding."
            remedy += (
                " If it is an external name, check the DNS servers in /etc/resolv.conf on "
                f"{trip.node}, or the service's DNS settings."
            )
        case _:
            assert_never(report.lookup)
    return [Hop("name", False, what, remedy)]


def _unknown(trip: Trip) -> tuple[str, str]:
    """Explain why no network of the container has a name, with the remedy."""
    if trip.namesake is None:
        what = f"Nothing on the networks of service {trip.service} is named {trip.host}."
        return what, "Check the name with swarm service ls."
    name = trip.host.removeprefix("tasks.")
    join = "Attach both to the same network: swarm service update --network-add"
    if not trip.namesake:
        what = f"Service {name} is not on an overlay network, so containers cannot discover it."
        return what, f"{join} NETWORK {name}"
    what = f"Service {name} shares no network with service {trip.service}."
    return what, f"{join} {trip.namesake[0]} {trip.service}"


def _of_services(trip: Trip, report: TraceReport) -> list[Hop]:
    hops = [
        Hop("service", False, f"On {trip.node}, {described(one)}.", HEALING)
        for one in report.differences
    ]
    changed = {one.subject for one in report.differences}
    for address, containers in report.services.items():
        count, tried = len(containers), len(report.containers)
        name = trip.holders[address].name if address in trip.holders else "the service"
        if address in changed:
            continue
        if not count:
            what = f"{address} has no backends: {name} has no running, healthy task."
            hops.append(Hop("service", False, what, f"See swarm service ps {name}"))
            continue
        rest = f", of which {tried} were tried" if tried < count else ""
        noun = "task" if count == 1 else "tasks"
        hops.append(
            Hop("service", True, f"{address} is load-balanced to {count} {noun} of {name}{rest}.")
        )
    return hops


def _containers(trip: Trip, report: TraceReport) -> list[TracedContainer]:
    """Return the tried containers, without services' addresses whose rules are gone."""
    holders = trip.holders
    return [
        one for one in report.containers if one.address not in holders or holders[one.address].node
    ]


def _of_tunnels(trip: Trip, report: TraceReport, findings: Sequence[Finding]) -> list[Hop]:
    """Judge the way to each other node by all containers there."""
    there: dict[str, list[TracedContainer]] = {}
    for one in _containers(trip, report):
        holder = trip.holders.get(one.address)
        if holder is not None and holder.node != trip.node:
            there.setdefault(holder.node, []).append(one)
    return [_of_tunnel(trip, report, node, there[node], findings) for node in sorted(there)]


def _of_tunnel(
    trip: Trip,
    report: TraceReport,
    node: str,
    containers: Iterable[TracedContainer],
    findings: Sequence[Finding],
) -> Hop:
    has_small = any(one.has_answered for one in containers)
    has_full = any(one.has_answered_full for one in containers)
    if has_full:
        what = f"{node} receives packets of up to {report.mtu} bytes from {trip.node}, and replies."
        return Hop("tunnel", True, what)
    if not has_small and any(one.connection != "silent" for one in containers):
        return Hop("tunnel", True, f"{node} receives packets from {trip.node}, and replies.")
    if has_small:
        what = f"Packets of {report.mtu} bytes are lost between {trip.node} and {node}."
    else:
        what = f"No traffic passes between containers on {trip.node} and {node}."
    causes = [one for one in findings if {trip.node, node} & set(one.nodes)]
    if not causes:
        return Hop("tunnel", False, what, "See swarm network doctor")
    problems = dict.fromkeys(one.problem for one in causes)
    remedies = dict.fromkeys(one.remedy for one in causes)
    return Hop("tunnel", False, " ".join([what, *problems]), " ".join(remedies))


def _of_task(trip: Trip, one: TracedContainer, listeners: Sequence[ProgramPort] | None) -> Hop:
    holder = trip.holders.get(one.address)
    if holder is None:
        what = f"No container on the network has the address {one.address}."
        return Hop("task", False, what, f"Connect to a service by its name instead of {trip.host}.")
    who = f"{holder.name} ({one.address}) on {holder.node}"
    match one.connection:
        case "accepted":
            return Hop("task", True, f"{who} accepts connections to port {trip.port}.")
        case "refused":
            reason, remedy = _refusal(trip.port, listeners)
            what = f"{who} refuses connections to port {trip.port}: {reason}."
        case "silent" if one.has_answered:
            what = f"{who} answers pings, but not on port {trip.port}."
            remedy = "Check for a firewall in the container, and whether its process is hung."
        case "silent":
            what = f"{who} does not respond."
            is_near = holder.node == trip.node
            remedy = "See swarm network doctor, and look for a firewall in the container."
            remedy = remedy if is_near else ""
        case _:
            assert_never(one.connection)
    return Hop("task", False, what, remedy)


def _refusal(port: int, listeners: Sequence[ProgramPort] | None) -> tuple[str, str]:
    """Explain why a container refuses a port by where its programs listen; None: not known."""
    if listeners is None:
        return "no process is listening on it", "Use the port on which the process listens."
    if not listeners:
        return "no process is listening on any port", "Check its output with swarm service logs."
    there = [one.address for one in listeners if one.port == port]
    if not there:
        ports = ", ".join(str(one) for one in sorted({one.port for one in listeners}))
        return f"its processes listen on {ports}", "Use the port on which the process listens."
    if all(one == "::1" or one.startswith("127.") for one in there):
        reason = f"its process listens only on {there[0]}, which other containers cannot reach"
        return reason, "Configure the process to listen on 0.0.0.0."
    return (
        f"a process listens on {there[0]}, but does not receive them",
        "If it has not just been started, look for a firewall in the container.",
    )


def _of_connection(trip: Trip, report: TraceReport, *, is_explained: bool) -> Hop:
    """Judge the connection that a program would open."""
    where = f"[{trip.host}]:{trip.port}" if ":" in trip.host else f"{trip.host}:{trip.port}"
    if report.connection == "accepted":
        return Hop("connection", True, f"{where} accepts connections.")
    what = f"{where} refuses connections."
    if report.connection == "silent":
        what = f"{where} does not respond."
    if is_explained:
        return Hop("connection", False, what)
    if report.network_id:
        remedy = (
            f"Check for other firewall rules in the container's network namespace on {trip.node}."
        )
    else:
        remedy = (
            "Check that a process is listening at that address, and check the firewalls in between."
        )
    return Hop("connection", False, what, remedy)
