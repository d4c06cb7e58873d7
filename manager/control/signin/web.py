"""Validates and stores the settings of the HTTPS port. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from cryptography import x509
from msgspec.structs import replace

from manager.allocator.ports import check_port_unused
from manager.authority.clients import is_host_to_certify
from manager.authority.issue import signer_of
from manager.store import Transaction, View
from pki.chain import check_key, extension_of, is_issued_by, load_certificates, to_pem
from proto.errors import InvalidError, PreconditionError
from proto.objects import Cluster, PrivateCA, WebSettings
from proto.parsing.address import ip_of
from proto.routing.routes import parse_host
from proto.text import quoted

WEB_HOSTS_MAX = 16
_PORT_MAX = 65_535


def web_settings(
    cluster: Cluster, now: float, *, port: int, hosts: Sequence[str], chain_pem: str, key_pem: str
) -> WebSettings:
    """Return the settings that an administrator asks for.

    Raises:
        InvalidError: a value is malformed, or the certificate does not fit.
        PreconditionError: the cluster's CA cannot issue a certificate, and none is given.
    """
    if not 1 <= port <= _PORT_MAX:
        raise InvalidError(f"invalid port {port}: it must be between 1 and {_PORT_MAX}")
    if len(hosts) > WEB_HOSTS_MAX:
        raise InvalidError(f"the HTTPS port can have at most {WEB_HOSTS_MAX} host names")
    for host in hosts:
        if "%" in host or not is_host_to_certify(cluster, host):
            raise InvalidError(
                f"invalid host {quoted(host[:300])}: use a DNS name or IP address without a port"
            )
    names = tuple(dict.fromkeys(host.lower() for host in hosts))
    if bool(chain_pem) != bool(key_pem):
        raise InvalidError("specify both a certificate and its key, or neither")
    if not chain_pem:
        if not signer_of(cluster).key_pem:
            raise PreconditionError(
                "an external CA holds the root CA key, so the managers cannot issue a certificate "
                "for the HTTPS port: specify one with --cert and --key"
            )
        return WebSettings(port=port, hosts=names)
    chain = load_certificates(chain_pem.encode(), "the certificate")
    check_key(chain[0], key_pem.encode(), "the certificate")
    _check_chain(chain, names, now)
    return WebSettings(
        port=port,
        hosts=names,
        certificate_pem="".join(map(to_pem, chain)),
        key_pem=key_pem.strip() + "\n",
    )


def with_certificate_host(view: View, settings: WebSettings, name: str) -> WebSettings:
    """Return the settings with a name for which the proxy's issuer provides the certificate.

    Raises:
        InvalidError: it is not a host name, or the settings have a certificate.
        PreconditionError: the proxy has never been enabled.
    """
    host = parse_host(name)
    if host.startswith("*"):
        raise InvalidError("--certificate-for needs a host name, not a wildcard")
    if settings.certificate_pem:
        raise InvalidError("specify either --cert or --certificate-for, not both")
    if not len(view.table(PrivateCA)):
        raise PreconditionError("--certificate-for needs an issuer: run swarm proxy enable first")
    return replace(settings, certificate_host=host)


def _check_chain(chain: Sequence[x509.Certificate], hosts: Sequence[str], now: float) -> None:
    begin, end = chain[0].not_valid_before_utc, chain[0].not_valid_after_utc
    if not begin.timestamp() <= now < end.timestamp():
        raise InvalidError(
            f"the certificate is only valid from {begin:%Y-%m-%d %H:%M} to {end:%Y-%m-%d %H:%M} UTC"
        )
    if not all(is_issued_by(lower, upper) for lower, upper in itertools.pairwise(chain)):
        raise InvalidError("each certificate in the file must be followed by that of its issuer")
    names = certified_hosts(chain[0])
    if not names:
        raise InvalidError("the certificate has no subject alternative name, so clients reject it")
    for host in hosts:
        address = ip_of(host)
        spellings = {host, f"*.{host.partition('.')[2]}"} if address is None else {str(address)}
        if spellings.isdisjoint(names):
            raise InvalidError(f"the certificate is not for {host}, but for {', '.join(names)}")


def certified_hosts(certificate: x509.Certificate) -> list[str]:
    """Return the DNS names and IP addresses of a certificate."""
    names = extension_of(certificate, x509.SubjectAlternativeName) or ()
    kinds = x509.DNSName | x509.IPAddress
    return [str(name.value).lower() for name in names if isinstance(name, kinds)]


def operator_chain(settings: WebSettings | None) -> list[x509.Certificate]:
    """Return the operator's certificate and its issuers; nothing if the cluster's CA is used."""
    if settings is None or not settings.certificate_pem:
        return []
    return load_certificates(settings.certificate_pem.encode(), "the certificate")


def operator_anchor_pem(settings: WebSettings | None) -> str:
    """Return the last certificate of the operator's chain, which clients trust; "" without one."""
    return "".join(map(to_pem, operator_chain(settings)[-1:]))


def public_host(settings: WebSettings) -> str:
    """Return the name at which clients reach the port; "" if they use a manager's address."""
    # Bundles pin their CAs, and that of `certificate_host` can change with each renewal.
    certified = [host for leaf in operator_chain(settings)[:1] for host in certified_hosts(leaf)]
    return next(
        (
            host
            for host in (*settings.hosts, *certified)
            if "*" not in host and host != settings.certificate_host
        ),
        "",
    )


def enable_web(tx: Transaction, settings: WebSettings) -> None:
    """Store the settings.

    Raises:
        PreconditionError: a service or the cluster itself uses the port.
    """
    old = tx.web_settings
    if old is None or old.port != settings.port:
        check_port_unused(tx, settings.port)
    if old is None:
        tx.create(settings)
    else:
        times = {"created_at": old.created_at, "updated_at": old.updated_at}
        tx.update(replace(settings, version=old.version, **times))


def disable_web(tx: Transaction) -> None:
    """Remove the settings, with the operator's key."""
    if tx.web_settings is not None:
        tx.delete(WebSettings, tx.web_settings.id)
