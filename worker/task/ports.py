"""Decides to which tasks the published ports of this node lead. Pure.

A published port is known by its number and protocol. In mode ingress all running tasks of one
service on this node stand behind it; in mode host one task has it for itself. (The mesh that lets
every node answer for ingress ports comes with the overlay; here a port leads to local tasks.)
While a service is updated two versions may name different target ports for one published port:
then the newest version that runs gets the connections.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from overlay.api import PublishedPort
from proto.ids import ServiceID, TaskID
from proto.objects import PortConfig, PortMode
from proto.sessions.assignments import Assignment
from worker.options.ports import (
    DYNAMIC_PORT_MAX,
    DYNAMIC_PORT_MIN,
    HostPorts,
    WantedPort,
    allocated_message,
)

__all__ = [
    "DYNAMIC_PORT_MAX",
    "DYNAMIC_PORT_MIN",
    "Claim",
    "PortKey",
    "conflict",
    "conflict_sentence",
    "ports_of",
    "published_ports",
    "with_host_ports",
    "with_known_numbers",
]


PortKey = tuple[int, str]


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """The published ports of a task that has, or wants, them on this node.

    `ports` have their published numbers; one of 0 leads nowhere yet. Those of mode host answer at
    `host_address` only, unless that is "". (For others the rules of the mesh see to it.)
    """

    task_id: TaskID
    service_id: ServiceID
    created_at: float
    slot: int
    address: str
    ports: tuple[PortConfig, ...]
    host_address: str = ""


def ports_of(assignment: Assignment) -> tuple[PortConfig, ...]:
    """Return the ports that a task is to publish; one of mode host may have no number yet."""
    endpoint = assignment.spec.endpoint
    return assignment.ports or (() if endpoint is None else endpoint.ports)


def published_ports(claims: Iterable[Claim]) -> tuple[PublishedPort, ...]:
    """Return all published ports of this node, sorted; their backends are in the order of slots."""
    # A service has the same ports in all its tasks, so its backends are sorted only once.
    by_ports: dict[tuple[PortConfig, ...], list[Claim]] = {}
    for claim in claims:
        if claim.address:
            by_ports.setdefault(claim.ports, []).append(claim)
    found: dict[PortKey, PublishedPort] = {}
    shared: set[PortKey] = set()
    for ports, members in by_ports.items():
        members.sort(key=lambda claim: (claim.slot, claim.task_id))
        backends = tuple(claim.address for claim in members)
        host_address = max(members, key=lambda claim: claim.created_at).host_address
        for port in ports:
            key = (port.published_port, port.protocol)
            if key in found:
                shared.add(key)
            elif port.published_port:
                found[key] = PublishedPort(
                    published_port=port.published_port,
                    protocol=port.protocol,
                    target_port=port.target_port,
                    backends=backends,
                    address=host_address if port.publish_mode is PortMode.HOST else "",
                )
    groups: dict[PortKey, list[tuple[Claim, PortConfig]]] = {}
    for ports, members in by_ports.items() if shared else ():
        for port in ports:
            if (key := (port.published_port, port.protocol)) in shared:
                groups.setdefault(key, []).extend((claim, port) for claim in members)
    found |= {key: _published(group) for key, group in groups.items()}
    return tuple(found[key] for key in sorted(found))


def _published(members: list[tuple[Claim, PortConfig]]) -> PublishedPort:
    owner, newest = max(members, key=lambda member: member[0].created_at)
    backends = sorted(
        (claim.slot, claim.task_id, claim.address)
        for claim, port in members
        if port.target_port == newest.target_port
    )
    return PublishedPort(
        published_port=newest.published_port,
        protocol=newest.protocol,
        target_port=newest.target_port,
        backends=tuple(address for _, _, address in backends),
        address=owner.host_address if newest.publish_mode is PortMode.HOST else "",
    )


def conflict(wanted: Claim, held: Iterable[Claim]) -> PortConfig | None:
    """Return the first port of `wanted` that another task already uses; None if there is none.

    Tasks of the same service can share a port of mode ingress. All other cases are conflicts.
    """
    is_ingress_only = all(port.publish_mode is PortMode.INGRESS for port in wanted.ports)
    taken = _taken(
        claim
        for claim in held
        if not (
            is_ingress_only and (claim.service_id, claim.ports) == (wanted.service_id, wanted.ports)
        )
    )
    if not taken:
        return None
    for port in wanted.ports:
        owners = taken.get((port.published_port, port.protocol), ())
        for owner, mode in owners:
            if owner.task_id == wanted.task_id:
                continue
            is_shared = (
                mode is port.publish_mode is PortMode.INGRESS
                and owner.service_id == wanted.service_id
            )
            if port.published_port and not is_shared:
                return port
    return None


def conflict_sentence(port: PortConfig) -> str:
    """Return the message for a conflict, in Docker's words, as scripts look for them."""
    return allocated_message(port.published_port)


def with_host_ports(wanted: Claim, held: Iterable[Claim]) -> tuple[PortConfig, ...]:
    """Choose a number for each port of mode host without one: the lowest free one of the range.

    Returns:
        The ports in their order. A number stays 0 only if no port is free.
    """
    if all(port.published_port or port.publish_mode is not PortMode.HOST for port in wanted.ports):
        return wanted.ports
    host_ports = HostPorts(
        # A task's number counts as taken on all addresses of the node.
        (
            (port.protocol, port.published_port, "")
            for claim in (wanted, *held)
            for port in claim.ports
        ),
        dynamic=range(DYNAMIC_PORT_MIN, DYNAMIC_PORT_MAX + 1),
    )
    ports: list[PortConfig] = []
    for port in wanted.ports:
        chosen = port
        if port.publish_mode is PortMode.HOST and not port.published_port:
            number = host_ports.allocate(WantedPort(port.target_port, port.protocol))
            chosen = msgspec.structs.replace(port, published_port=number or 0)
        ports.append(chosen)
    return tuple(ports)


def with_known_numbers(
    ports: tuple[PortConfig, ...], known: tuple[PortConfig, ...]
) -> tuple[PortConfig, ...]:
    """Add the numbers of host ports that were chosen before (`known`)."""
    if not known or all(port.published_port for port in ports):
        return ports
    numbers: dict[tuple[int, str], list[int]] = {}
    for port in reversed(known):
        if port.publish_mode is PortMode.HOST:
            numbers.setdefault((port.target_port, port.protocol), []).append(port.published_port)
    filled: list[PortConfig] = []
    for port in ports:
        chosen = port
        is_open = port.publish_mode is PortMode.HOST and not port.published_port
        if is_open and (candidates := numbers.get((port.target_port, port.protocol))):
            chosen = msgspec.structs.replace(port, published_port=candidates.pop())
        filled.append(chosen)
    return tuple(filled)


def _taken(held: Iterable[Claim]) -> Mapping[PortKey, list[tuple[Claim, PortMode]]]:
    taken: dict[PortKey, list[tuple[Claim, PortMode]]] = {}
    for claim in held:
        for port in claim.ports:
            if port.published_port:
                key = (port.published_port, port.protocol)
                taken.setdefault(key, []).append((claim, port.publish_mode))
    return taken
