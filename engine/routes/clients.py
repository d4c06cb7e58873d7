"""The routes /clients/v1: certificates for using the API from other machines.

Docker's Engine has none of them. A client makes its private key itself and sends a certificate
request, so no manager ever has the key.
"""

from __future__ import annotations

import msgspec
import structlog
from aiohttp import web

from engine.access import CLIENTS_PATH
from engine.attempts import Kind
from engine.gate.call import principal_of
from engine.gate.policy import Resource
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import (
    created,
    in_path,
    listed,
)
from engine.gate.visibility import visibility_of
from engine.repeats import is_gone, settle_removal
from engine.requests import (
    asked_of,
    attempt_of,
    backend_of,
    json_response,
    once_per_request,
)
from engine.timestamps import rfc3339
from manager.control.clients import EXPIRY_SECONDS_DEFAULT, is_trusted
from proto.errors import NotFoundError
from proto.objects import ClientCertificate, Cluster

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _WireRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The request of a client for a certificate."""

    name: str = ""
    certificate_request: str = ""
    expiry_seconds: float = EXPIRY_SECONDS_DEFAULT
    renew: bool = False


class _WireClient(msgspec.Struct, frozen=True, rename="pascal"):
    """A client; it is not trusted after a rotation of the CA that issued its certificate."""

    i_d: str
    name: str
    created_at: str
    expires_at: str
    is_trusted: bool


class _WireIssued(msgspec.Struct, frozen=True, rename="pascal"):
    """A new certificate and the root certificates, in PEM."""

    i_d: str
    certificate: str
    roots: str


def _to_json(row: ClientCertificate, cluster: Cluster) -> _WireClient:
    dates = rfc3339(row.created_at), rfc3339(row.valid_until)
    return _WireClient(row.id, row.name, *dates, is_trusted(row, cluster))


def _resource(row: ClientCertificate) -> Resource:
    return Resource("client", row.id, row.name)


async def _lookup(request: web.Request, reference: str) -> Resource:
    return _resource(backend_of(request).control().clients.get(reference))


@once_per_request
async def _request_in(request: web.Request) -> _WireRequest:
    return await asked_of(request, _WireRequest)


def _asker(request: web.Request) -> str:
    """Return the ID of the client or manager that made a request; "" for a user of a socket."""
    principal = principal_of(request)
    return "" if principal.kind == "local" else principal.id


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the clients whose certificates were not revoked."""
    control = backend_of(request).control()
    cluster = control.cluster.get()
    rows = visibility_of(request).rows(control.clients.all(), _resource)
    return json_response([_to_json(row, cluster) for row in rows])


async def create(request: web.Request) -> web.StreamResponse:
    """Issue a certificate."""
    asked = await _request_in(request)
    issued = (
        await backend_of(request)
        .control()
        .clients.create(
            asked.name,
            asked.certificate_request.encode(),
            expiry_seconds=asked.expiry_seconds,
            client_id=attempt_of(request).object_id,
            renews=asked.renew,
        )
    )
    log.info("client_certified", client_id=issued.id, name=asked.name, by=_asker(request))
    pems = issued.certificate_pem.decode("ascii"), issued.roots_pem.decode("ascii")
    return json_response(_WireIssued(issued.id, *pems), 201)


async def revoke(request: web.Request) -> web.StreamResponse:
    """Revoke a certificate."""
    clients, reference = backend_of(request).control().clients, request.match_info["id"]
    try:
        await clients.revoke(reference)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(clients.get, reference))
    log.info("client_revoked", client=reference, by=_asker(request))
    return web.Response(status=204)


ROUTES = (
    Route(
        "GET",
        CLIENTS_PATH,
        list_all,
        "client.list",
        listed("client"),
        consistency=Consistency.FRESH,
        doc=Doc("List the client certificates.", response=list[_WireClient]),
    ),
    Route(
        "POST",
        CLIENTS_PATH,
        create,
        "client.create",
        created("client"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_request_in),
        audit_details=lambda _request, asked: {"renew": "true"} if asked.renew else {},
        outlives_revocation=True,
        doc=Doc(
            "Issue or renew a client certificate.",
            request=_WireRequest,
            response=_WireIssued,
            status=201,
        ),
    ),
    Route(
        "DELETE",
        f"{CLIENTS_PATH}/{{id}}",
        revoke,
        "client.revoke",
        in_path("client", "id", _lookup),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        doc=Doc("Revoke a client certificate.", status=204),
    ),
)
