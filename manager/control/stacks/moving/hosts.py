"""Gives a stack's hosts to its new collection, and refuses a move that would stop a route."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.access.rights import denial
from manager.control.access.lookup import refuse_full
from manager.control.proxy import DOMAINS_MAX
from manager.control.stacks.moving.move import Move
from manager.proxy.domains import assignment_of, user_refusal
from manager.proxy.table import route_table
from manager.store import Transaction, View
from proto.access.collections import ROOT
from proto.errors import PreconditionError
from proto.ids import ServiceID
from proto.objects import DomainAssignment, Service
from proto.routing.routes import read_routes

Served = set[tuple[ServiceID, str]]
"""Routes by their services and names."""


def list_served(view: View) -> Served:
    """Return the routes of the cluster that are served."""
    claims = route_table(view).claims
    return {(c.service_id, c.route.name) for c in claims if c.route and not c.error}


def list_hosts(services: Iterable[Service], served: Served) -> list[str]:
    """Return the hosts that some services really have."""
    routes = ((row.id, route) for row in services for route in read_routes(row.spec.labels)[0])
    return [route.host for service_id, route in routes if (service_id, route.name) in served]


def assign_hosts(tx: Transaction, move: Move, hosts: Iterable[str]) -> None:
    """Assign the hosts that the target may not route. A user gives only what a source has."""
    rights = rights_in(tx)
    for host in sorted(set(hosts) - {""}, key=lambda host: (len(host), host)):
        if move.target == ROOT or not user_refusal(tx, host, move.target):
            continue
        domain, former = host.removeprefix("*."), assignment_of(tx, host)
        if not rights.is_admin and (former is None or former.collection not in move.sources):
            raise denial(rights.name, "domain.assign", f"{domain}: have an administrator move it")
        if former is not None and former.id == domain:
            tx.update(replace(former, collection=move.target))
        else:
            refuse_full(tx.table(DomainAssignment), DOMAINS_MAX, "assigned domains")
            tx.create(DomainAssignment(id=domain, collection=move.target))
        move.moved.append(f"domain {domain}")


def refuse_stopped(view: View, move: Move, served: Served) -> None:
    """Refuse a state in which one of the routes that were `served` is not."""
    for claim in route_table(view).claims:
        if claim.route and claim.error and (claim.service_id, claim.route.name) in served:
            service = view.services.get(claim.service_id)
            what = f"route {claim.route.name} of service {claim.service_name} ({claim.error})"
            raise PreconditionError(
                f"stack {move.stack} was not moved, since that would stop "
                + (what if service and view.shows(service) else "a route of another collection")
            )
