"""The handlers for the proxy's settings, its access log and domains."""

from __future__ import annotations

from collections.abc import Iterator

from aiohttp import web

from engine.gate.rights import rights_of
from engine.gate.state import transact, view_of
from engine.http.requests import (
    attempt_of,
    backend_of,
    body_decoder,
    flag,
    health_backend_of,
    json_response,
)
from manager.certificates.dnssettings import needs_trial
from manager.certificates.settings import changed_settings, issuer_info, issuer_settings
from manager.control import proxy
from manager.dnsnames.problems import list_problems
from manager.dnsnames.state import get_state, is_held
from manager.proxy.reach import proxy_state
from manager.proxy.table import proxy_settings
from manager.store import View
from proto.access.collections import is_within
from proto.errors import NotFoundError, RuntimeFailedError, reason_of
from proto.objects import DomainAssignment, Node, ProxySettings
from proto.routing.issuer import IssuerChange
from proto.routing.proxywire import ProxySpec, WireDnsName, WireDomain, WireProxy, WireProxyNode


def _node_to_json(settings: ProxySettings, node: Node) -> WireProxyNode:
    state, error = proxy_state(settings, node)
    return WireProxyNode(
        node_id=node.id,
        name=node.description.hostname,
        address=node.status.addr,
        state=state,
        error=error,
    )


def _to_json(view: View) -> WireProxy:
    stored = proxy_settings(view)
    settings = stored or ProxySettings()
    nodes = [node for node in view.nodes if stored and stored.selects(node.spec.labels)]
    return WireProxy(
        enabled=stored is not None,
        node_label=settings.node_label,
        http_port=settings.http_port,
        https_port=settings.https_port,
        trusted_proxies=settings.trusted,
        forwarded_from=settings.forwarded_from,
        access_log=settings.has_access_log,
        issuer=issuer_info(view),
        nodes=tuple(
            sorted((_node_to_json(settings, node) for node in nodes), key=lambda node: node.name)
        ),
        dns_names=tuple(_describe_names(view)),
        dns_problems=tuple(f"{row.summary}. {row.advice}" for row in list_problems(view)),
    )


def _describe_names(view: View) -> Iterator[WireDnsName]:
    known = {row.name: row for row in get_state(view).names}
    for name in issuer_settings(view).dns.names:
        if (row := known.get(name)) is None:
            yield WireDnsName(name=name, is_pending=not is_held(view))
        else:
            yield WireDnsName(
                name=name,
                addresses=row.addresses,
                ttl_seconds=row.ttl_seconds,
                has_failed=bool(row.error),
            )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe the proxy."""
    return json_response(_to_json(backend_of(request).control().view()))


async def enable(request: web.Request) -> web.StreamResponse:
    """Turn the proxy on, or change its settings."""
    spec = await body_decoder(ProxySpec)(request)
    old = issuer_settings(backend_of(request).control().view())
    if needs_trial(old.dns, new := changed_settings(old, spec.issuer or IssuerChange()).dns):
        from manager.controllers.dnsnames.child import try_settings  # noqa: PLC0415 -- only then

        await try_settings(new)
    await transact(request, lambda tx: proxy.enable(tx, spec))
    return await inspect(request)


async def disable(request: web.Request) -> web.StreamResponse:
    """Turn the proxy off."""
    await transact(request, proxy.disable)
    return web.Response(status=204)


async def read_log(request: web.Request) -> web.StreamResponse:
    """List the last requests that this node's proxy has logged."""
    try:
        return json_response(await health_backend_of(request).read_access_log())
    except OSError as error:
        raise RuntimeFailedError(f"cannot read the access log: {reason_of(error)}") from error


async def list_domains(request: web.Request) -> web.StreamResponse:
    """List the domains of the collections in which the caller sees services."""
    rights = rights_of(request)
    own = rights.collections("service.list")
    rows = [
        WireDomain(domain=row.id, collection=row.collection)
        for row in view_of(request).table(DomainAssignment)
        if rights.allows("service.list", row.collection)
        or any(is_within(path, row.collection) for path in own)
    ]
    return json_response(sorted(rows, key=lambda row: row.domain))


async def assign_domain(request: web.Request) -> web.StreamResponse:
    """Give a domain to a collection."""
    asked, force = await body_decoder(WireDomain)(request), flag(request, "force")
    await transact(
        request, lambda tx: proxy.assign_domain(tx, asked.domain, asked.collection, force=force)
    )
    return web.Response(status=204)


async def remove_domain(request: web.Request) -> web.StreamResponse:
    """Take a domain from its collection."""
    domain, force = request.query.get("domain", ""), flag(request, "force")
    try:
        await transact(request, lambda tx: proxy.remove_domain(tx, domain, force=force))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)
