"""What the gate knows about a request, for its own steps and for handlers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.policy import Access, Policy, Resource
from engine.gate.route import Place, Route
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal, Voucher, header_of, voucher_in

if TYPE_CHECKING:
    from engine.gate.mandate import Mandate

MANDATE_HEADER = "Swarm-Mandate"
"""Carries a `Mandate`. It counts only in the request that a manager writes for the relay."""

_NOBODY = Principal("anonymous", name="anonymous")


class Call:
    """One request on its way through the gate.

    Attributes:
        route: its declaration; None for a path or method that the API does not have.
        principal: the caller. Until `is_admitted`, this is only what the connection claims.
        via: the manager that has vouched for the caller; "" if the caller is connected here.
        request_id: the ID of its audit record, which is the same on all nodes that it passes.
        is_scheduled: whether `engine.fairness` has taken it over.
        is_joining: whether the API port has admitted it as part of a node's joining or restart.
        is_browser: whether the caller has the session of the web UI.
        mandate: what a manager has sent along for this node's objects; `policy` decides by it.
        is_restricted: whether the policy has to be asked about each object.
        allowed: what the policy has allowed a restricted caller, to be checked again later.
        is_filtered: whether the handler has taken the visibility filter.
        is_concealed: whether the gate edits the response, which therefore must come as one body.
        resource: the object that it acts on, as far as that is known.
        details: further values for the audit log.
        status: the status of the response, once that has begun.
        denial: why the gate has denied it; "" if it has not.
        has_failed: whether the operation has failed after the response had begun.
        started_at: when the audit log began to follow it, in seconds since the epoch.
        is_recorded: whether the audit log has its result.
    """

    principal: Principal = _NOBODY
    is_admitted = False
    via = ""
    request_id = ""
    is_scheduled = False
    is_joining = False
    is_browser = False
    mandate: Mandate | None = None
    policy: Policy | None = None
    is_restricted = True
    allowed: tuple[Access, ...] = ()
    is_filtered = False
    is_concealed = False
    resource: Resource | None = None
    details: Mapping[str, str] = {}
    status = 0
    denial = ""
    has_failed = False
    started_at = 0.0
    is_recorded = False

    def __init__(self, route: Route | None) -> None:
        """Begin with an unknown caller."""
        self.route = route

    def accept_voucher(self, header: str) -> None:
        """Take the caller from a `PRINCIPAL_HEADER` that a manager has sent."""
        voucher = voucher_in(header)
        self.principal, self.via = voucher.principal, voucher.via
        self.request_id = voucher.request_id

    def voucher(self, own_id: str) -> dict[str, str]:
        """Return the header by which this manager passes the caller on."""
        voucher = Voucher(self.principal, self.via or own_id, self.request_id)
        return {PRINCIPAL_HEADER: header_of(voucher)}


CALL: web.RequestKey[Call] = web.RequestKey("call", Call)
POLICY: web.AppKey[Policy] = web.AppKey("policy")


def policy_of(request: web.Request) -> Policy:
    """Return the policy that decides about a request."""
    call = request.get(CALL)
    return (call and call.policy) or request.app[POLICY]


def principal_of(request: web.Request) -> Principal:
    """Return the caller, also if another manager has passed the request on."""
    return request[CALL].principal


def declared(request: web.Request) -> Route:
    """Return the declaration of a request that has one."""
    route = request[CALL].route
    assert route is not None
    return route


def note_failure(request: web.Request) -> None:
    """Tell the audit log that an operation has failed although its response has a good status."""
    request[CALL].has_failed = True


def is_relayed(request: web.Request) -> bool:
    """Tell whether this is a request that managers relay."""
    route = request[CALL].route
    return route is not None and route.place is Place.TASK_NODE
