"""Finds what a change opens: routes, ports, and services that lose a restriction. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store import View
from proto.monitoring.checks import some_of
from proto.objects import Service, TaskSpec
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.protections import (
    Exposure,
    list_addressed_ports,
    list_bypasses,
    list_exposed,
    list_opened,
    list_protections,
)
from proto.routing.routes import read_routes
from proto.services.choices import PUBLISH_ADDRESS
from proto.services.consequences import Client, Consequence, Grade, Harm


def find_opened_routes(change: Change) -> Iterator[Consequence]:
    """Yield the routes whose requests a service would answer with fewer checks."""
    former = [old.spec for old, _ in change.pairs if old is not None]
    for name, message in list_opened(former, [new.spec for new in change.list_remaining()]):
        yield Consequence(Harm.OPEN_ROUTE, Grade.REFUSAL, message, name)
    for old, new in change.list_changed():
        name = new.spec.name
        had = set(_list_borrowed(change.before, old)) if old else set()
        for route, text in sorted(set(_list_borrowed(change.after, new)) - had):
            message = (
                f"route {route} {text} only while the service that shares it exists: repeat the "
                f"option for service {name}"
            )
            yield Consequence(Harm.OPEN_ROUTE, Grade.REFUSAL, message, name)
        # The user has named such a path, as for a webhook.
        for message in list_bypasses(old.spec, new.spec) if old else ():
            yield Consequence(Harm.OPEN_ROUTE, Grade.QUESTION, message, name)


def _list_borrowed(view: View, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the protections that a service's routes have only from others that share them."""
    for route in read_routes(service.spec.labels)[0]:
        for other in view.services.find("route", route.name):
            for shared in read_routes(other.spec.labels)[0] if other.id != service.id else ():
                if shared.name == route.name and {shared.weight, route.weight} != {None}:
                    lacking = list_protections(shared) - list_protections(route)
                    yield from ((route.name, text) for text in lacking)


def find_opened_ports(change: Change) -> Iterator[Consequence]:
    """Yield the ports of databases and of protected routes that a change opens to everybody.

    A Compose project was written for a laptop. Elsewhere a database's port is meant for a server.
    """
    is_project = change.deployment is not None and change.deployment.project is not None
    for old, new in change.list_changed():
        known = set[Exposure]().union(*map(list_exposed, _list_predecessors(change, old)))
        for exposure, text in sorted(list_exposed(new).items()):
            if exposure not in known:
                message = (
                    f"service {new.spec.name}: {text}; services reach each other without a "
                    "published port, so remove it, or publish it on 127.0.0.1"
                ) + ", which takes the swarm command" * (change.consent.client is Client.DOCKER)
                grade = Grade.QUESTION if exposure.bypasses_route or is_project else Grade.NOTICE
                yield Consequence(Harm.OPEN_PORT, grade, message, new.spec.name)


def _list_predecessors(change: Change, old: Service | None) -> list[Service]:
    """Return a service's former state; for a new one, those that it may be renamed from."""
    return [old] if old else [pair.old for pair in change.pairs if pair.old and not pair.new]


def find_widened_ports(change: Change) -> Iterator[Consequence]:
    """Yield the ports that more clients can reach than before, by their number or their target."""
    numbers = {
        (port.protocol, port.published_port): address
        for old, _ in change.pairs
        for port, address in (list_addressed_ports(old) if old else ())
        if port.published_port
    }
    for old, new in change.list_changed():
        ports = sorted(list_addressed_ports(old) if old else (), key=lambda row: _rank(row[1]))
        targets = {(port.protocol, port.target_port): address for port, address in ports}
        widened: dict[tuple[str, str], list[str]] = {}
        for port, address in list_addressed_ports(new):
            by_target = targets.get((port.protocol, port.target_port), address)
            former = numbers.get((port.protocol, port.published_port), by_target)
            if former != address and _rank(former) < _rank(address):
                number = port.published_port or port.target_port
                widened.setdefault((former, address), []).append(str(number))
        for (former, address), names in widened.items():
            message = (
                f"service {new.spec.name}: port {some_of(names)} is published only on {former}, "
                f"and would answer on {address or 'all addresses'}"
            )
            if change.consent.client is Client.DOCKER and not address:
                label = PUBLISH_ADDRESS.label
                message += f"; Docker's client drops addresses, so set the label {label}={former}"
            yield Consequence(Harm.OPEN_PORT, Grade.QUESTION, message, new.spec.name)


def _rank(address: str) -> int:
    """Order a port's addresses by their audience: loopback, private, public, and "" for all."""
    if not address:
        return 3
    ip = ipaddress.IPv4Address(address)
    return 0 if ip.is_loopback else 1 + ip.is_global


def find_dropped_restrictions(change: Change) -> Iterator[Consequence]:
    """Yield the restrictions of a stack file that are lost because Docker's client ignores them."""
    if change.consent.client is not Client.DOCKER or change.is_rollback:
        return
    for old, new in change.list_updated():
        lost = _list_restrictions(old.spec.task) - _list_restrictions(new.spec.task)
        if lost and NAMESPACE_LABEL in new.spec.labels:
            message = (
                f"service {new.spec.name} would lose {' and '.join(sorted(lost))}, which Docker's "
                "client ignores: deploy it with swarm"
            )
            yield Consequence(Harm.DROP_RESTRICTION, Grade.QUESTION, message, new.spec.name)


def _list_restrictions(task: TaskSpec) -> set[str]:
    present = {
        "network_mode: none": any(place.target == "none" for place in task.networks),
        "no-new-privileges": task.container.privileges.no_new_privileges,
    }
    return {key for key, is_present in present.items() if is_present}
