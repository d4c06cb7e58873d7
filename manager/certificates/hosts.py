"""Decides which certificate each host needs, and which one the proxies serve for it. Pure.

Every host also has a certificate of the private CA, which is served while there is no better one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec
from msgspec.structs import replace

from manager.certificates.schedule import blocked_time, order_time, renewal_time, retry_time
from manager.certificates.settings import acme_account, issuer_settings
from manager.certificates.supplied import Supplied, read_supplied
from manager.proxy.reach import proxy_state
from manager.proxy.table import RouteTable, content_of, proxy_settings
from manager.store import View
from pki.clocks import explain_slow_clock
from proto.objects import Secret, root_certificates_pem
from proto.objects.certificates import (
    AcmeAccount,
    IssuerSettings,
    ManagedCertificate,
    certificate_id,
)
from proto.routing.issuer import ACME, CLUSTER, LETS_ENCRYPT, PRIVATE_SUFFIXES, SUPPLIED
from proto.routing.proxy import HostCertificate
from proto.routing.routes import RouteOptions

KINDS = (ManagedCertificate, AcmeAccount, IssuerSettings, Secret)
"""The rows on which the results depend, besides those of the route table."""

CLOCK = "clock"
"""The reason of a status that cannot be judged, because the clock is behind."""

State = Literal["valid", "pending", "failed", "expired"]


class Source(msgspec.Struct, frozen=True):
    """Where the certificate of a host is to come from.

    Attributes:
        issuer: `ACME`, `CLUSTER` or `SUPPLIED`.
        problem: why it cannot, so that nothing is ordered; "" if it can.
    """

    issuer: str
    problem: str = ""
    supplied: Supplied | None = None


class CertificateStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The certificate of a host, for people. Times are seconds since the epoch, or 0.

    Attributes:
        issuer: where it is to come from.
        served: the issuer of the one that is served, which the dates describe; "" for none.
        state: `failed` also if the renewal of a valid certificate has failed.
        message: explains every state but `valid`.
        reason: of a failure: that of `AcmeRetry`, `secret`, `settings` or `clock`.
        renew_at: when the next certificate is issued, or the next attempt begins.
    """

    host: str
    issuer: str
    served: str = ""
    state: State = "pending"
    message: str = ""
    reason: str = ""
    not_before: float = 0.0
    not_after: float = 0.0
    renew_at: float = 0.0
    failures: int = 0
    chain_pem: str = ""


def explain_hold(view: View, now: float) -> str:
    """Say why the private CA issues nothing; "" if it does."""
    roots_pem = root_certificates_pem(view.require_cluster())
    return roots_pem and explain_slow_clock(roots_pem.encode(), now)


def acme_thumbprint(view: View) -> str:
    """Return what proxies need to answer HTTP-01 challenges; "" without an ACME server."""
    account = acme_account(view)
    return account.thumbprint if account and issuer_settings(view).directory else ""


def sources_of(view: View, table: RouteTable) -> dict[str, Source]:
    """Return all hosts that need a certificate. The first route that names a source decides."""
    settings, named = issuer_settings(view), dict[str, Source]()
    for route in table.routes.values():
        if route.host not in named and (route.options.certificate or route.options.issuer):
            named[route.host] = _named_source(view, settings, route.host, route.options)
    for claim in table.claims:  # The table has no options for a route with an unusable secret.
        if claim.is_closed and claim.route and claim.route.host not in named:
            host, options = claim.route.host, claim.route.options
            if options.certificate:
                named[host] = Source(SUPPLIED, claim.error)
            elif options.issuer:
                named[host] = _named_source(view, settings, host, options)
    is_on = proxy_settings(view) is not None
    hosts = [route.host for route in table.routes.values()] if is_on else []
    sources = {host: named.get(host) or _default_source(settings, host) for host in hosts}
    # No route may choose the certificate of the managers' port.
    if view.web_settings is not None and (host := view.web_settings.certificate_host):
        sources[host] = _default_source(settings, host)
        if sources[host].issuer == ACME and not is_on and not settings.uses_dns(host):
            sources[host] = Source(ACME, "HTTP-01 needs the proxy: run swarm proxy enable")
    return sources


def _default_source(settings: IssuerSettings, host: str) -> Source:
    """Return the source for a host whose routes name none."""
    is_private = "." not in host.removeprefix("*.") or host.endswith(PRIVATE_SUFFIXES)
    if settings.default == CLUSTER or (is_private and settings.directory == LETS_ENCRYPT):
        return Source(CLUSTER)
    return _acme_source(settings, host)


def _acme_source(settings: IssuerSettings, host: str) -> Source:
    if not settings.directory:
        return Source(ACME, "there is no ACME server: run swarm proxy enable --acme-email ADDRESS")
    if host.startswith("*.") and not settings.dns.is_set:
        return Source(
            ACME,
            "a wildcard needs DNS-01: run swarm proxy enable with --dns-provider or --dns-server",
        )
    return Source(ACME)


def _named_source(view: View, settings: IssuerSettings, host: str, options: RouteOptions) -> Source:
    if not options.certificate:
        return _acme_source(settings, host) if options.issuer == ACME else Source(CLUSTER)
    ids = (options.certificate, options.key or options.certificate)
    supplied = read_supplied(*(content_of(view, secret_id) for secret_id in ids))
    if problem := supplied.problem_for(host):
        names = (secret.spec.name for secret in map(view.secrets.get, dict.fromkeys(ids)) if secret)
        return Source(SUPPLIED, f"secret {' and '.join(names)}: {problem}")
    return Source(SUPPLIED, supplied=supplied)


def proxy_states(view: View) -> set[str]:
    """Return the states of the proxies, which answer HTTP-01 challenges."""
    proxy = proxy_settings(view)
    if proxy is None:
        return set()
    return {proxy_state(proxy, node)[0] for node in view.nodes if proxy.selects(node.spec.labels)}


def managed(view: View, issuer: str, host: str) -> ManagedCertificate | None:
    """Return the row of a host's certificate from one issuer."""
    return view.table(ManagedCertificate).get(certificate_id(issuer, host))


def served_for(view: View, host: str, source: Source) -> ManagedCertificate | Supplied | None:
    """Return the best certificate that there is for a host."""
    if source.supplied is not None:
        return source.supplied
    issuers = (CLUSTER,) if source.issuer == CLUSTER else (ACME, CLUSTER)
    rows = (managed(view, issuer, host) for issuer in issuers)
    return next((row for row in rows if row is not None and row.chain_pem), None)


def host_certificates(view: View, table: RouteTable) -> Mapping[str, HostCertificate]:
    """Return what the proxies serve for the hosts of routes."""
    routed = {route.host for route in table.routes.values()}
    return {
        host: HostCertificate(host=host, chain_pem=served.chain_pem, key_pem=served.key_pem)
        for host, source in sources_of(view, table).items()
        if host in routed and (served := served_for(view, host, source)) is not None
    }


def certificate_statuses(view: View, table: RouteTable, now: float) -> dict[str, CertificateStatus]:
    """Describe the certificates of all hosts; routes have none while the proxy is off."""
    sources = sources_of(view, table)
    has_proxy = not proxy_states(view).isdisjoint({"running", "pending"})
    return {
        host: _status(view, host, sources[host], now, has_proxy=has_proxy)
        for host in sorted(sources)
    }


def _status(
    view: View, host: str, source: Source, now: float, *, has_proxy: bool
) -> CertificateStatus:
    status = CertificateStatus(host=host, issuer=source.issuer, message="it is being issued")
    if (served := served_for(view, host, source)) is not None:
        row = served if isinstance(served, ManagedCertificate) else None
        status = replace(
            status,
            served=row.issuer if row else SUPPLIED,
            state="valid",
            message="",
            not_before=served.not_before,
            not_after=served.not_after,
            renew_at=row.renew_at if row else 0.0,
            chain_pem=served.chain_pem,
        )
    if source.problem:
        reason = SUPPLIED if source.issuer == SUPPLIED else "settings"
        status = replace(
            status, state="failed", message=source.problem, reason=reason, renew_at=0.0
        )
    elif source.issuer == ACME:
        status = _with_order(view, status, now)
        if status.renew_at <= now and not has_proxy and not issuer_settings(view).uses_dns(host):
            message = "no proxy runs that could answer the challenge: see swarm proxy status"
            status = replace(status, state="failed", message=message, reason="settings")
    elif status.served == CLUSTER and not status.renew_at:
        status = replace(status, state="pending", message="it is being issued")
    is_held = now < status.not_before if status.served else source.issuer == CLUSTER
    if is_held and (hold := explain_hold(view, now)):
        message = f"it is kept, but {hold}" if status.served else hold
        return replace(status, state="failed", message=message, reason=CLOCK)
    if status.served and status.not_after <= now:
        message = ": ".join(filter(None, ("the certificate has expired", status.message)))
        return replace(status, state="expired", message=message)
    if status.served == SUPPLIED and now < status.not_before:
        message = "the certificate is not valid yet"
        return replace(status, state="failed", message=message, reason=SUPPLIED)
    if status.served == CLUSTER != source.issuer:
        note = "a certificate of the private CA is served meanwhile"
        return replace(status, message=f"{status.message}; {note}")
    return status


def _with_order(view: View, status: CertificateStatus, now: float) -> CertificateStatus:
    settings, account = issuer_settings(view), acme_account(view) or AcmeAccount()
    row = managed(view, ACME, status.host) or ManagedCertificate("", created_at=now)
    status = replace(status, renew_at=order_time(row, settings, account))
    due_at = renewal_time(row, settings)
    # A failure of the account is no concern of a certificate that it has not held up.
    is_held_up = max(due_at, row.created_at) <= retry_time(account.retry, settings)
    for retry in (row.retry, account.retry) if is_held_up else (row.retry,):
        is_current = retry.settings_version == settings.version
        if retry.error and (is_current or now < blocked_time(retry, settings)):
            what = "the renewal" if row.chain_pem else "the order"
            status = replace(status, reason=retry.reason, failures=retry.failures)
            return replace(status, state="failed", message=f"{what} has failed: {retry.error}")
    return status if due_at else replace(status, state="pending", message="it is being ordered")
