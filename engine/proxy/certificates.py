"""The handlers for the certificates of routes, and for the private CA."""

from __future__ import annotations

from aiohttp import web

from engine.fairness.admission import run_in_thread
from engine.gate.rights import rights_of
from engine.gate.state import transact
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from gotext.timestamps import rfc3339
from manager.certificates.hosts import CertificateStatus, certificate_statuses, sources_of
from manager.certificates.privateca import constrain_root
from manager.certificates.settings import private_ca
from manager.certificates.upkeep import request_renewal
from manager.proxy.table import route_table
from proto.errors import PreconditionError
from proto.routing.issuer import HOOK_OUTPUT, PRIVATE_SUFFIXES, WireCertificate, WirePrivateCA
from proto.routing.routes import parse_host


def _time(seconds: float) -> str:
    return rfc3339(seconds) if seconds else ""


def certificate_to_json(
    status: CertificateStatus, *, is_admin: bool, with_chain: bool = False
) -> WireCertificate:
    """Describe the certificate of a host for a caller."""
    return WireCertificate(
        host=status.host,
        issuer=status.issuer,
        served=status.served,
        state=status.state,
        error=status.message if is_admin else status.message.partition(HOOK_OUTPUT)[0],
        not_before=_time(status.not_before),
        expires_at=_time(status.not_after),
        renews_at=_time(status.renew_at),
        failures=status.failures,
        chain=status.chain_pem if with_chain else "",
    )


async def list_certificates(request: web.Request) -> web.StreamResponse:
    """List the certificates for the routes of the services that the caller may see."""
    view, now = backend_of(request).control().view(), request.app[CLOCK].wall()
    is_admin, asked = rights_of(request).is_admin, request.query.getall("host", [])
    names = set(map(parse_host, asked))
    services = visibility_of(request).rows(
        view.services.find("routed", True), lambda service: resource_of("service", service)
    )
    ids = {service.id for service in services}

    def rows() -> list[WireCertificate]:
        table = route_table(view)
        own = (claim for claim in table.claims if claim.service_id in ids)
        hosts = {c.route.host for c in own if c.route and (c.is_closed or not c.error)}
        return [
            certificate_to_json(status, is_admin=is_admin, with_chain=bool(names))
            for host, status in certificate_statuses(view, table, now).items()
            if (is_admin or host in hosts) and (not names or host in names)
        ]

    return json_response(await run_in_thread(request, rows))


async def renew(request: web.Request) -> web.StreamResponse:
    """Have the leader replace a certificate, or repeat its failed order."""
    host = parse_host(request.query.get("host", ""))
    await transact(
        request, lambda tx: request_renewal(tx, host, sources_of(tx, route_table(tx)).get(host))
    )
    return web.Response(status=202)


async def read_ca(request: web.Request) -> web.StreamResponse:
    """Return a root of the private CA for the reserved suffixes and the named domains."""
    ca = private_ca(backend_of(request).control().view())
    if ca is None:
        raise PreconditionError("there is no private CA yet: swarm proxy enable creates it")
    asked = filter(None, request.query.get("domains", "").split(","))
    named = (parse_host(text).removeprefix("*.") for text in asked)
    domains = sorted({*named, *(suffix.removeprefix(".") for suffix in PRIVATE_SUFFIXES)})
    return json_response(WirePrivateCA(constrain_root(ca, domains), tuple(domains)))
