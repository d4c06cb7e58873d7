"""Changes the proxy's settings and the assignments of domains. Pure apart from the transaction."""

from __future__ import annotations

import re

import msgspec

from manager.allocator.ports import check_proxy_ports
from manager.certificates.settings import configure_issuer
from manager.control.access.collections import find_collection
from manager.dnsnames.state import begin_anew
from manager.proxy.table import proxy_settings, route_table
from manager.store import Transaction
from proto.errors import InvalidError, NotFoundError, PreconditionError
from proto.objects import DisabledProxy, DomainAssignment, ProxySettings
from proto.objects.proxy import PROXY_SETTINGS_ID
from proto.parsing.address import PORT_MAX
from proto.routing.issuer import IssuerChange
from proto.routing.proxywire import ProxySpec
from proto.routing.routes import ALLOWED_MAX, parse_host, parse_network
from proto.text import quoted

DOMAINS_MAX = 10_000
_NODE_LABEL = re.compile(r"[^\s=]{1,256}(=[^\s=][^\n]{0,255})?")
_NAMED_MAX = 5


def enable(tx: Transaction, spec: ProxySpec) -> ProxySettings:
    """Turn the proxy on, or change its settings.

    Raises:
        InvalidError: a setting is invalid.
        PreconditionError: a service has published one of its ports.
    """
    former, disabled = proxy_settings(tx), tx.table(DisabledProxy).get(PROXY_SETTINGS_ID)
    if disabled is not None:
        tx.delete(DisabledProxy, disabled.id)
    given = {
        "node_label": spec.node_label,
        "http_port": spec.http_port,
        "https_port": spec.https_port,
        "trusted": None if spec.trusted_proxies is None else _networks(spec.trusted_proxies),
        "forwarded_from": None if spec.forwarded_from is None else _networks(spec.forwarded_from),
        "has_access_log": spec.access_log,
    }
    settings = msgspec.structs.replace(
        former or (disabled or DisabledProxy()).settings,
        **{name: value for name, value in given.items() if value is not None},
    )
    for port in (settings.http_port, settings.https_port):
        if not 1 <= port <= PORT_MAX:
            raise InvalidError(f"port {port} is not between 1 and {PORT_MAX}")
    if settings.http_port == settings.https_port:
        raise InvalidError("the proxy needs different ports for HTTP and HTTPS")
    if settings.node_label and not _NODE_LABEL.fullmatch(settings.node_label):
        raise InvalidError(f"node label {quoted(settings.node_label)} is not KEY or KEY=VALUE")
    check_proxy_ports(tx, settings)
    configure_issuer(tx, change := spec.issuer or IssuerChange())
    if change.dns is not None and change.dns.names:
        begin_anew(tx)
    return tx.create(settings) if former is None else tx.update(settings)


def disable(tx: Transaction) -> None:
    """Turn the proxy off; its settings, routes and domains stay."""
    if (settings := proxy_settings(tx)) is not None:
        tx.delete(ProxySettings, settings.id)
        tx.create(DisabledProxy(settings=settings))


def domain_of(text: str) -> str:
    """Return a domain as it is stored. A wildcard means its domain, which covers it."""
    return parse_host(text.strip()).removeprefix("*.")


def assign_domain(tx: Transaction, text: str, path: str, *, force: bool) -> None:
    """Give a domain to a collection.

    Raises:
        InvalidError: it is not a domain, or there are too many.
        NotFoundError: the collection does not exist.
        PreconditionError: routes would stop, and `force` is not set.
    """
    domain, collection = domain_of(text), find_collection(tx, path).id
    served, former = _served(tx), tx.table(DomainAssignment).get(domain)
    if former is not None:
        tx.update(msgspec.structs.replace(former, collection=collection))
    elif len(tx.table(DomainAssignment)) >= DOMAINS_MAX:
        raise InvalidError(f"a cluster can have at most {DOMAINS_MAX} assigned domains")
    else:
        tx.create(DomainAssignment(id=domain, collection=collection))
    _refuse_stopping(served - _served(tx), force=force)


def remove_domain(tx: Transaction, text: str, *, force: bool) -> None:
    """Take a domain from its collection; raises as `assign_domain`."""
    domain, served = domain_of(text), _served(tx)
    if domain not in tx.table(DomainAssignment):
        raise NotFoundError("domain", domain)
    tx.delete(DomainAssignment, domain)
    _refuse_stopping(served - _served(tx), force=force)


def _served(tx: Transaction) -> set[str]:
    return {
        f"{claim.route.name} ({claim.service_name})"
        for claim in route_table(tx).claims
        if claim.route and not claim.error
    }


def _refuse_stopping(routes: set[str], *, force: bool) -> None:
    if routes and not force:
        more = f" and {len(routes) - _NAMED_MAX} more" if len(routes) > _NAMED_MAX else ""
        raise PreconditionError(
            f"this would stop the routes {', '.join(sorted(routes)[:_NAMED_MAX])}{more}: remove "
            "them first, or use --force"
        )


def _networks(texts: tuple[str, ...]) -> tuple[str, ...]:
    if len(texts) > ALLOWED_MAX:
        raise InvalidError(f"at most {ALLOWED_MAX} networks can be trusted")
    return tuple(sorted({parse_network(text.strip()) for text in texts}))
