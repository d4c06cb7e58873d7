"""The API's routes for the HTTPS proxy. `engine.proxy` has their handlers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import DAEMON, SWARM, listed
from engine.http.requests import body_decoder
from proto.late import LateName, call_late
from proto.routing.issuer import CA_PATH, CERTIFICATES_PATH, WireCertificate, WirePrivateCA
from proto.routing.proxywire import (
    DOMAINS_PATH,
    LOG_PATH,
    PROXY_PATH,
    ROUTES_PATH,
    ProxySpec,
    WireDomain,
    WireProxy,
    WireRequest,
    WireRoute,
)

if TYPE_CHECKING:
    import engine.proxy.certificates
    import engine.proxy.listing
    import engine.proxy.settings
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 256 * 1024
_FORCE = {"force": "Also if routes stop being served because of it."}


def _domain_details(_request: web.Request, asked: WireDomain) -> Mapping[str, str]:
    return {"domain": asked.domain, "collection": asked.collection}


ROUTES = (
    Route(
        *("GET", PROXY_PATH, call_late(engine.proxy.settings.inspect), "proxy.inspect", SWARM),
        consistency=Consistency.FRESH,
        doc=Doc("Describe the HTTPS proxy and its nodes.", response=WireProxy),
    ),
    Route(
        *("POST", PROXY_PATH, call_late(engine.proxy.settings.enable), "proxy.enable", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(ProxySpec), _BODY_BYTES_MAX),
        extra_seconds=70.0,  # DNS credentials are tried first.
        doc=Doc(
            "Enable the HTTPS proxy, or change its settings.", request=ProxySpec, response=WireProxy
        ),
    ),
    Route(
        *("DELETE", PROXY_PATH, call_late(engine.proxy.settings.disable), "proxy.disable", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        doc=Doc("Disable the HTTPS proxy.", status=204),
    ),
    Route(
        *("GET", LOG_PATH, call_late(engine.proxy.settings.read_log), "proxy.inspect", DAEMON),
        consistency=Consistency.LOCAL,
        reaches_nodes=True,
        doc=Doc(
            "List the last requests in a node's access log, the newest first.",
            response=list[WireRequest],
        ),
    ),
    Route(
        *("GET", ROUTES_PATH, call_late(engine.proxy.listing.list_routes)),
        *("service.list", listed("service")),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "List the HTTP routes of services, with their certificates and recent traffic.",
            query={"service": "Only the routes of these services: names or IDs, with commas."},
            response=list[WireRoute],
        ),
    ),
    Route(
        *("GET", CERTIFICATES_PATH, call_late(engine.proxy.certificates.list_certificates)),
        *("service.list", listed("service")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the certificates of routes, without their keys.",
            query={"host": "Only that of this host, with its chain; repeatable."},
            response=list[WireCertificate],
        ),
    ),
    Route(
        *("POST", f"{CERTIFICATES_PATH}/renew", call_late(engine.proxy.certificates.renew)),
        *("certificate.renew", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("host",),
        doc=Doc(
            "Replace the certificate of a host, or repeat its failed order.",
            query={"host": "The host."},
            status=202,
        ),
    ),
    Route(
        *(
            "GET",
            CA_PATH,
            call_late(engine.proxy.certificates.read_ca),
            "certificate.read-ca",
            SWARM,
        ),
        consistency=Consistency.FRESH,
        doc=Doc(
            "Return a root certificate of the proxy's private CA.",
            query={"domains": "Its domains besides the reserved ones, separated by commas."},
            response=WirePrivateCA,
        ),
    ),
    Route(
        *(
            "GET",
            DOMAINS_PATH,
            call_late(engine.proxy.settings.list_domains),
            "domain.list",
            listed("domain"),
        ),
        consistency=Consistency.FRESH,
        doc=Doc("List the domains of the caller's collections.", response=list[WireDomain]),
    ),
    Route(
        *(
            "POST",
            DOMAINS_PATH,
            call_late(engine.proxy.settings.assign_domain),
            "domain.assign",
            SWARM,
        ),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(WireDomain), _BODY_BYTES_MAX),
        audit_details=_domain_details,
        audited_query=("force",),
        doc=Doc("Assign a domain to a collection.", query=_FORCE, request=WireDomain, status=204),
    ),
    Route(
        *(
            "DELETE",
            DOMAINS_PATH,
            call_late(engine.proxy.settings.remove_domain),
            "domain.remove",
            SWARM,
        ),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("domain", "force"),
        doc=Doc(
            "Remove the assignment of a domain.",
            query={"domain": "The domain."} | _FORCE,
            status=204,
        ),
    ),
)
