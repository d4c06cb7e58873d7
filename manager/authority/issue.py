"""Issues the certificates of nodes. Pure.

A node's certificate has the node's ID as its common name (CN), the role as its organizational unit
(OU), the cluster's ID as its organization (O), and the host names of `pki.identity`. It is valid
from an hour before it is issued, because the clocks of nodes differ, and expires before its issuer
does. The issuer is the cluster's root certificate. During a rotation it is the new root; then the
new root's certificate that the old one signed is appended, so that nodes which trust only the old
root accept the node's certificate.
"""

from __future__ import annotations

import base64
import datetime as dt
from collections.abc import Sequence
from typing import override

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from manager.authority.root import key_usage
from pki.chain import (
    extension_of,
    find_issuer,
    load_certificates,
    load_signing_key,
    public_key_base64,
    subject_base64,
)
from pki.clocks import BACKDATE_SECONDS
from pki.identity import subject_alternative_names
from pki.tokens import root_digest
from proto.access.keys import generate_serial_number
from proto.errors import InvalidError
from proto.ids import ClusterID, NodeID
from proto.objects import Cluster, TLSInfo

# Source: swarmkit ca/certificates.go (MinNodeCertExpiration).
EXPIRY_SECONDS_MIN = 3_600.0
CSR_BYTES_MAX = 16 * 1024


class Signer(msgspec.Struct, frozen=True, kw_only=True):
    """The root that issues certificates now.

    Attributes:
        certificate_pem: its certificate.
        key_pem: its private key; "" if only an external authority has it.
        intermediates_pem: certificates to append to those that are issued.
    """

    certificate_pem: str
    key_pem: str
    intermediates_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "Signer(hidden)"


def signer_of(cluster: Cluster) -> Signer:
    """Return the root that issues certificates: during a rotation the new one."""
    rotation = cluster.root_rotation
    if rotation is None:
        return Signer(
            certificate_pem=cluster.root_ca_certificate_pem, key_pem=cluster.root_ca_key_pem
        )
    return Signer(
        certificate_pem=rotation.certificate_pem,
        key_pem=rotation.key_pem,
        intermediates_pem=rotation.cross_signed_pem,
    )


def load_csr(csr_pem: bytes) -> ec.EllipticCurvePublicKey:
    """Return the key in a certificate request, which must be ECDSA on P-256 and have signed it.

    Raises:
        InvalidError: the text is not such a request.
    """
    if len(csr_pem) > CSR_BYTES_MAX:
        raise InvalidError(f"the certificate request is longer than {CSR_BYTES_MAX} bytes")
    try:
        csr = x509.load_pem_x509_csr(csr_pem)
        is_own = csr.is_signature_valid
        key = csr.public_key()
    except (ValueError, TypeError, InvalidSignature, x509.InvalidVersion) as error:
        raise InvalidError(f"the certificate request cannot be read: {error}") from error
    if not is_own:
        raise InvalidError("the certificate request has an invalid signature")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise InvalidError("the key in the certificate request is not ECDSA on P-256")
    return key


def issue_certificate(
    issuer_certificate_pem: str,
    issuer_key_pem: str,
    csr_pem: bytes,
    *,
    node_id: NodeID,
    role: str,
    cluster_id: ClusterID,
    expiry_seconds: float,
    now: float,
    intermediates_pem: str = "",
) -> bytes:
    """Issue a node's certificate; return it in PEM, with the intermediate ones after it.

    Args:
        issuer_certificate_pem: the root certificate that issues it.
        issuer_key_pem: the root certificate's key.
        csr_pem: the node's certificate request, of which only the key is used.
        node_id: the node's ID, the common name.
        role: the node's role, the organizational unit, as `pki.identity.role_name` writes it.
        cluster_id: the cluster's ID, the organization.
        expiry_seconds: how long the certificate is valid from now on; an hour at least.
        now: seconds since the epoch.
        intermediates_pem: the intermediate certificates to append.

    Raises:
        InvalidError: the request is malformed, the expiry too short, or the authority's own
            certificate has ended.
    """
    if expiry_seconds < EXPIRY_SECONDS_MIN:
        raise InvalidError(
            f"certificate expiry is {expiry_seconds:g} s: minimum certificate expiry time is 1h"
        )
    signer = Signer(
        certificate_pem=issuer_certificate_pem,
        key_pem=issuer_key_pem,
        intermediates_pem=intermediates_pem,
    )
    names = subject_alternative_names(node_id, role, cluster_id)
    return sign_certificate(
        signer,
        load_csr(csr_pem),
        subject_of(node_id, role, cluster_id),
        usages=(ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
        names=[x509.DNSName(name) for name in names],
        until=now + expiry_seconds,
        now=now,
    )


def sign_certificate(
    signer: Signer,
    key: ec.EllipticCurvePublicKey,
    subject: x509.Name,
    *,
    usages: Sequence[x509.ObjectIdentifier],
    names: Sequence[x509.GeneralName],
    until: float,
    now: float,
) -> bytes:
    """Issue a certificate that may not sign others; return it in PEM, with intermediate ones.

    Args:
        signer: the root certificate with its key.
        key: the public key of whoever gets the certificate.
        subject: the names that `pki.identity` reads.
        usages: which ends of a TLS connection the certificate is for.
        names: the subject alternative names.
        until: when the certificate expires, in seconds since the epoch; at the latest with the
            root certificate.
        now: seconds since the epoch.

    Raises:
        InvalidError: the root certificate has ended.
    """
    (issuer,) = load_certificates(signer.certificate_pem.encode(), "the root certificate")
    if now >= issuer.not_valid_after_utc.timestamp():
        raise InvalidError(
            f"the cluster's root certificate expired on {issuer.not_valid_after_utc:%Y-%m-%d} and "
            "cannot issue certificates; replace it with: swarm ca --rotate"
        )
    moment = dt.datetime.fromtimestamp(int(now), tz=dt.UTC)
    builder = (
        x509.CertificateBuilder()
        .public_key(key)
        .serial_number(generate_serial_number())
        .subject_name(subject)
        .issuer_name(issuer.subject)
        .not_valid_before(moment - dt.timedelta(seconds=BACKDATE_SECONDS))
        .not_valid_after(
            min(dt.datetime.fromtimestamp(int(until), tz=dt.UTC), issuer.not_valid_after_utc)
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(is_authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(authority_key_identifier(issuer), critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    certificate = builder.sign(
        load_signing_key(signer.key_pem.encode(), "the cluster's root key"), hashes.SHA256()
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + signer.intermediates_pem.encode()


def subject_of(identifier: str, role: str, cluster_id: ClusterID) -> x509.Name:
    """Return the subject from which `pki.identity.read_identity` reads these three."""
    return x509.Name(
        [
            x509.NameAttribute(NameOID.COMMON_NAME, identifier),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
        ]
    )


def authority_key_identifier(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Return the extension that names the issuer's key.

    Roots may have the same name, and then only this extension tells which one signed.
    """
    own = extension_of(issuer, x509.SubjectKeyIdentifier)
    if own is None:
        key = issuer.public_key()
        assert isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(key)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def tls_info_of(certificate_pem: bytes, roots_pem: bytes) -> TLSInfo:
    """Describe a node's certificate: its issuer, and the root certificates that the node trusts.

    Raises:
        InvalidError: the issuer is neither among the roots nor appended to the certificate.
    """
    chain = load_certificates(certificate_pem, "the node's certificate")
    roots = load_certificates(roots_pem, "the trusted root certificates")
    issuer = find_issuer(chain[0], [*chain[1:], *roots])
    if issuer is None:
        raise InvalidError("the node's certificate was not issued by a trusted CA")
    return TLSInfo(
        trust_root_digest=root_digest(roots_pem.decode("ascii", "replace")),
        issuer_subject=base64.b64encode(chain[0].issuer.public_bytes()).decode("ascii"),
        issuer_public_key=public_key_base64(issuer),
    )


def issuer_names(root_certificate_pem: str) -> tuple[str, str]:
    """Return a root certificate's subject and public key, in the form that `TLSInfo` has."""
    (root,) = load_certificates(root_certificate_pem.encode(), "the root certificate")
    return subject_base64(root), public_key_base64(root)


def is_issuer_named(info: TLSInfo | None, names: tuple[str, str]) -> bool:
    """Tell whether a node's certificate was issued by the root with these `issuer_names`."""
    return info is not None and (info.issuer_subject, info.issuer_public_key) == names


def _line(pem: str) -> str:
    return pem if pem.endswith("\n") else pem + "\n"
