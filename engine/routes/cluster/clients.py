"""The routes /clients/v1: certificates for using the API from other machines.

Docker's Engine has none of them. A client makes its private key itself and sends a certificate
request, so no manager ever has the key. Only for a bundle, which a browser or curl downloads, the
leader generates the key; it does not keep it.
"""

from __future__ import annotations

import msgspec
import structlog
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal
from engine.gate.call import CALL, principal_of
from engine.gate.policy import Resource
from engine.gate.rights import rights_of, state_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import (
    created,
    in_path,
    listed,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    RNG,
    asked_of,
    attempt_of,
    backend_of,
    body_decoder,
    json_response,
    once_per_request,
)
from engine.listing.lists import list_response
from engine.nodes.forwarding.access import CLIENTS_PATH
from gotext.timestamps import rfc3339
from manager.control.access.token_creators import Creator
from manager.control.clients import EXPIRY_SECONDS_DEFAULT, is_trusted
from proto.access.csr import new_key_and_csr
from proto.errors import NotFoundError
from proto.ids import new_id
from proto.objects import ClientCertificate, Cluster
from proto.parsing.names import check_name

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_ZIP = "application/zip"


class _WireClientRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The request of a client for a certificate."""

    name: str = ""
    certificate_request: str = ""
    expiry_seconds: float = EXPIRY_SECONDS_DEFAULT
    renew: bool = False
    user: str = ""
    is_session: bool = False


class _WireBundle(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """The request for a bundle. By default it is the caller's, and gets a generated name."""

    name: str = ""
    expiry_seconds: float = EXPIRY_SECONDS_DEFAULT
    user: str = ""


class _WireClient(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """A client; it is not trusted after a rotation of the CA that issued its certificate."""

    i_d: str
    name: str
    created_at: str
    expires_at: str
    is_trusted: bool
    user: str = ""


class _WireIssued(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """A new certificate and the root certificates, in PEM.

    `WebCA` verifies the HTTPS port if that has the operator's certificate. `WebHost` is the name
    for which that port has a certificate of the proxy's issuer.
    """

    i_d: str
    certificate: str
    roots: str
    user: str = ""
    expires_at: str = ""
    web_c_a: str = ""
    web_host: str = ""


def _account_name(request: web.Request, account_id: str) -> str:
    account = backend_of(request).control().view().accounts.get(account_id) if account_id else None
    return account_id if account is None else account.name


def _to_json(request: web.Request, row: ClientCertificate, cluster: Cluster) -> _WireClient:
    dates, user = (
        (rfc3339(row.created_at), rfc3339(row.valid_until)),
        _account_name(request, row.account_id),
    )
    return _WireClient(row.id, row.name, *dates, is_trusted(row, cluster), user)


def creator_of(request: web.Request) -> Creator:
    """Return the caller as the owner of credentials."""
    principal = principal_of(request)
    if principal.kind == "user":
        return Creator(principal.id, principal.credential, rights_of(request).is_admin)
    return Creator(credential=f"client:{principal.id}" if principal.kind == "client" else "")


def _resource(row: ClientCertificate) -> Resource:
    return Resource("client", row.id, row.name)


async def _lookup(request: web.Request, reference: str) -> Resource:
    return _resource(backend_of(request).control().clients.get(reference, creator_of(request)))


def _describe_owner(request: web.Request, _body: object) -> dict[str, str]:
    control = backend_of(request).control()
    row = control.clients.get(request.match_info["id"], creator_of(request))
    account = control.view().accounts.get(row.account_id)
    return {"user": "" if account is None else account.name}


@once_per_request
async def _request_in(request: web.Request) -> _WireClientRequest:
    return await asked_of(request, _WireClientRequest)


def _asker(request: web.Request) -> str:
    """Return the ID of the client or manager that made a request; "" for a user of a socket."""
    principal = principal_of(request)
    return "" if principal.kind == "local" else principal.id


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the clients whose certificates were not revoked."""
    control = backend_of(request).control()
    cluster = control.cluster.get()
    rows = visibility_of(request).rows(control.clients.all(creator_of(request)), _resource)
    return await list_response(
        request, list(rows), lambda part: [_to_json(request, row, cluster) for row in part]
    )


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
            account=asked.user,
            creator=creator_of(request),
            is_session=asked.is_session,
        )
    )
    log.info("client_certified", client_id=issued.id, name=asked.name, by=_asker(request))
    pems = issued.certificate_pem.decode("ascii"), issued.roots_pem.decode("ascii")
    user = _account_name(request, issued.account_id)
    expiry = rfc3339(issued.valid_until) if user else ""
    view = state_of(request)
    host = view.web_settings.certificate_host if view and view.web_settings else ""
    return json_response(_WireIssued(issued.id, *pems, user, expiry, _web_ca(request), host), 201)


def _web_ca(request: web.Request) -> str:
    view = state_of(request)
    if view is None or view.web_settings is None:
        return ""
    from manager.control.signin.web import operator_anchor_pem  # noqa: PLC0415 -- only if enabled

    return operator_anchor_pem(view.web_settings)


async def bundle(request: web.Request) -> web.StreamResponse:
    """Generate a key, issue its certificate, and return both in a zip file."""
    from engine.gate.credentials.bundle import bundle_address, zipped  # noqa: PLC0415 -- rarely used

    asked, backend = await body_decoder(_WireBundle)(request), backend_of(request)
    control, client_id = (
        backend.control(),
        attempt_of(request).object_id or new_id(request.app[RNG]),
    )
    name = asked.name or f"bundle-{client_id[:12]}"
    check_name("client", name)
    host = bundle_address(control.view(), request[CALL].via or backend.node_id)
    key_pem, csr_pem = new_key_and_csr(name)
    issued = await control.clients.create(
        name,
        csr_pem,
        expiry_seconds=asked.expiry_seconds,
        client_id=client_id,
        account=asked.user,
        creator=creator_of(request),
    )
    log.info("client_certified", client_id=issued.id, name=name, by=_asker(request))
    request[CALL].resource = Resource("client", issued.id, name)
    body = zipped(issued, key_pem, host, _web_ca(request))
    return web.Response(body=body, content_type=_ZIP)


async def revoke(request: web.Request) -> web.StreamResponse:
    """Revoke a certificate."""
    clients, reference = backend_of(request).control().clients, request.match_info["id"]
    creator = creator_of(request)
    try:
        await clients.revoke(reference, creator)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(lambda name: clients.get(name, creator), reference))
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
        audit_details=lambda _request, asked: {"renew": "true" * asked.renew, "user": asked.user},
        outlives_revocation=True,
        doc=Doc(
            "Issue or renew a client certificate.",
            request=_WireClientRequest,
            response=_WireIssued,
            status=201,
        ),
    ),
    Route(
        "POST",
        f"{CLIENTS_PATH}/bundle",
        bundle,
        "client.create",
        created("client"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(_WireBundle)),
        audit_details=lambda _request, asked: {"user": asked.user},
        doc=Doc(
            "Download a new client bundle: ca.pem, cert.pem, key.pem and env.sh.",
            request=_WireBundle,
            response=_ZIP,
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
        audit_details=_describe_owner,
        doc=Doc("Revoke a client certificate.", status=204),
    ),
)
