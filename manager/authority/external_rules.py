"""Rules for external authorities: which a spec may name, and which sign for a root. Pure."""

from __future__ import annotations

from pki.chain import load_certificates
from proto.errors import InvalidError
from proto.objects import Cluster, ClusterSpec, ExternalCA

AUTHORITIES_MAX = 16
PROTOCOL = "cfssl"


def check_external_cas(spec: ClusterSpec) -> None:
    """Refuse a spec with an external authority that could not be used.

    Raises:
        InvalidError: an authority has a wrong protocol, address or certificate, or there are too
            many.
    """
    if len(spec.external_cas) > AUTHORITIES_MAX:
        raise InvalidError(f"at most {AUTHORITIES_MAX} external CAs are allowed")
    for authority in spec.external_cas:
        if authority.protocol != PROTOCOL:
            raise InvalidError(
                f"unsupported external CA protocol {authority.protocol!r}: only {PROTOCOL} is "
                "supported"
            )
        if not authority.url.startswith("https://"):
            raise InvalidError(
                f"invalid external CA URL {authority.url!r}: it must begin with https://"
            )
        if authority.ca_cert:
            what = f"the root certificate of the external CA {authority.url}"
            found = load_certificates(authority.ca_cert.encode(), what)
            if len(found) != 1:
                raise InvalidError(f"{what} must be a single certificate, found {len(found)}")


def authorities_for(cluster: Cluster, root_certificate_pem: str) -> tuple[ExternalCA, ...]:
    """Return the external authorities that sign for a root certificate.

    An authority signs for the root certificate that its entry in the spec names. One that names no
    certificate signs for the cluster's present root.
    """
    (root,) = load_certificates(root_certificate_pem.encode(), "the root certificate")
    is_clusters = root_certificate_pem == cluster.root_ca_certificate_pem
    chosen = []
    for authority in cluster.spec.external_cas:
        if authority.protocol != PROTOCOL:
            continue
        if not authority.ca_cert:
            if is_clusters:
                chosen.append(authority)
            continue
        own = load_certificates(authority.ca_cert.encode(), "the external CA's certificate")
        if own[0] == root:
            chosen.append(authority)
    return tuple(chosen)
