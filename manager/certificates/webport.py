"""The certificate that the proxy's issuer provides for the managers' HTTPS port."""

from __future__ import annotations

from manager.certificates.hosts import (
    CertificateStatus,
    certificate_statuses,
    served_for,
    sources_of,
)
from manager.certificates.settings import private_ca
from manager.proxy.table import RouteTable
from manager.store import View
from pki.chain import load_certificates, to_pem
from proto.routing.issuer import CLUSTER
from proto.routing.proxy import HostCertificate


def web_certificate(view: View) -> HostCertificate | None:
    """Return the certificate for `WebSettings.certificate_host`; None while there is none."""
    for host, source in sources_of(view, RouteTable()).items():
        if served := served_for(view, host, source):
            return HostCertificate(host=host, chain_pem=served.chain_pem, key_pem=served.key_pem)
    return None


def web_status(view: View, now: float) -> CertificateStatus | None:
    """Describe that certificate; None if the port has no such host."""
    return next(iter(certificate_statuses(view, RouteTable(), now).values()), None)


def web_anchor_pem(view: View, now: float) -> str:
    """Return the CA by which clients can verify that certificate; "" while there is none."""
    status, ca = web_status(view, now), private_ca(view)
    if status is None or not status.served or ca is None:
        return ""
    if status.served == CLUSTER:
        return ca.certificate_pem
    return to_pem(load_certificates(status.chain_pem.encode(), "the certificate")[-1])
