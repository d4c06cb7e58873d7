"""Issues the certificates by which clients on other machines and managers trust each other. Pure.

A client's certificate has the client's ID as common name, and an organizational unit that no node
has. It is only for the client's end of a connection, so that nobody can pretend to be a manager
with it.

Stock clients verify a manager by the host name or address that their user gave, which the
manager's certificate as a node does not have. So a manager issues a certificate for each such name
itself, with its own key. It is only for the server's end of a connection.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from manager.authority.issue import Signer, load_csr, sign_certificate, signer_of, subject_of
from pki.chain import load_certificates, load_signing_key
from pki.clocks import BACKDATE_SECONDS, refuse_slow_clock
from pki.identity import CLIENT_ROLE, NODES, Credentials, read_identity
from proto.errors import UnavailableError
from proto.ids import ClientID
from proto.objects import Cluster, root_certificates_pem
from proto.parsing.address import ip_of

# Source: RFC 1035, 2.3.4; names of machines may have underscores.
_HOST = re.compile(r"(?=.{1,253}\Z)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


def client_signer(cluster: Cluster) -> Signer:
    """Return the root that issues the certificates of clients.

    Raises:
        UnavailableError: only an authority outside the cluster has the root's key.
    """
    signer = signer_of(cluster)
    if not signer.key_pem:
        raise UnavailableError(
            "this cluster cannot issue client certificates because an external CA holds the root "
            "CA key: use the socket of a manager, for example over SSH"
        )
    return signer


def issue_client_certificate(
    cluster: Cluster,
    csr_pem: bytes,
    *,
    client_id: ClientID,
    until: float,
    now: float,
    name: str = "",
    user: str = "",
) -> bytes:
    """Issue a client's certificate; return it in PEM, with the intermediate ones after it.

    Args:
        cluster: the cluster's row.
        csr_pem: the client's certificate request, of which only the key is used.
        client_id: the common name.
        until: when the certificate expires, in seconds since the epoch.
        now: seconds since the epoch.
        name: the client's name.
        user: the name of its account. It serves only messages; the client's row binds it.

    Raises:
        InvalidError: the request is malformed, or the root certificate has ended.
        UnavailableError: see `client_signer`; or the clock is behind.
    """
    refuse_slow_clock(root_certificates_pem(cluster).encode(), now)
    # With its name in the certificate, the audit log can name a client that was revoked.
    named = [x509.NameAttribute(x509.NameOID.PSEUDONYM, name)] if name else []
    named += [x509.NameAttribute(x509.NameOID.USER_ID, user)] if user else []
    return sign_certificate(
        client_signer(cluster),
        load_csr(csr_pem),
        x509.Name([*subject_of(client_id, CLIENT_ROLE, cluster.id), *named]),
        usages=(ExtendedKeyUsageOID.CLIENT_AUTH,),
        names=(),
        until=until,
        now=now,
    )


def is_host_to_certify(cluster: Cluster, host: str) -> bool:
    """Tell whether a manager may prove itself under a name that a client asked for.

    The names in the certificates of nodes are excluded: by these a node proves which one it is.
    """
    if ip_of(host) is not None:
        return True
    name = host.lower()
    return (
        _HOST.fullmatch(name) is not None
        and name not in NODES
        and name.rpartition(".")[2] != cluster.id
    )


def issue_for_hosts(
    cluster: Cluster, own: Credentials, hosts: Sequence[str], now: float
) -> Credentials | None:
    """Issue a manager a certificate for the names and addresses by which clients reach it.

    Args:
        cluster: the cluster's row.
        own: the manager's credentials as a node. The new certificate has the same key, expires at
            the same time and begins no later, whatever the clock says.
        hosts: host names and IP addresses that passed `is_host_to_certify`.
        now: seconds since the epoch.

    Returns:
        The credentials; None if only an authority outside the cluster has the root's key.
    """
    signer = signer_of(cluster)
    if not signer.key_pem:
        return None
    key = load_signing_key(own.key_pem, "the key of this manager").public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey)
    identity = read_identity(own.certificate_pem)
    start = load_certificates(own.certificate_pem, "the certificate")[0].not_valid_before_utc
    addresses = {host: ip_of(host) for host in hosts}
    certificate_pem = sign_certificate(
        signer,
        key,
        subject_of(identity.node_id, identity.role, identity.cluster_id),
        usages=(ExtendedKeyUsageOID.SERVER_AUTH,),
        names=[
            x509.DNSName(host) if address is None else x509.IPAddress(address)
            for host, address in addresses.items()
        ],
        until=identity.valid_until,
        now=min(now, start.timestamp() + BACKDATE_SECONDS),
    )
    return msgspec.structs.replace(own, certificate_pem=certificate_pem)
