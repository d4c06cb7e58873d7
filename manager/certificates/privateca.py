"""The private CA: creates its root, and issues certificates for hosts."""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from manager.certificates.schedule import with_renewal
from pki.chain import key_to_pem, load_certificates, load_signing_key, new_key, to_pem
from pki.clocks import BACKDATE_SECONDS, compute_root_expiry
from proto.access.keys import generate_serial_number
from proto.objects.certificates import ManagedCertificate, PrivateCA, certificate_id
from proto.routing.issuer import CLUSTER

CERTIFICATE_SECONDS = 90 * 86_400
PROVISIONAL_SECONDS = 86_400
"""A clock that has gone back is trusted after this time."""


def _builder(
    public: ec.EllipticCurvePublicKey, now: float, until: float, *, is_ca: bool
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .public_key(public)
        .serial_number(generate_serial_number())
        .not_valid_before(datetime.fromtimestamp(now - BACKDATE_SECONDS, UTC))
        .not_valid_after(datetime.fromtimestamp(until, UTC))
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def create_ca(cluster_id: str, now: float) -> PrivateCA:
    """Create the CA. Its name has the cluster's ID, so that clients can trust several."""
    key = new_key()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Swarm proxy CA {cluster_id}"[:64])])
    return PrivateCA(certificate_pem=_sign_root(key, name, now), key_pem=key_to_pem(key))


def backdate_ca(ca: PrivateCA, now: float) -> PrivateCA:
    """Let the root begin now. Its name and key stay, so clients that trust it notice nothing."""
    root = load_certificates(ca.certificate_pem.encode(), "the private CA")[0]
    key = load_signing_key(ca.key_pem.encode(), "the key of the private CA")
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return replace(ca, certificate_pem=_sign_root(key, root.subject, now))


def _sign_root(key: ec.EllipticCurvePrivateKey, name: x509.Name, now: float) -> str:
    builder = _builder(key.public_key(), now, compute_root_expiry(now), is_ca=True)
    return to_pem(builder.subject_name(name).issuer_name(name).sign(key, hashes.SHA256()))


def constrain_root(ca: PrivateCA, domains: Iterable[str]) -> str:
    """Return a root that verifies the CA's certificates, but only for servers in some domains.

    It has the stored root's name and key, and is the same for the same domains. Whoever steals the
    key cannot lift the limit, since it is in the copy that the client has.
    """
    root = load_certificates(ca.certificate_pem.encode(), "the private CA")[0]
    key = load_signing_key(ca.key_pem.encode(), "the key of the private CA")
    names = sorted(set(domains))
    # Firefox rejects a second certificate with the same issuer and serial number.
    digest = hashlib.sha256(" ".join([ca.certificate_pem, *names]).encode()).digest()
    builder = x509.CertificateBuilder(
        issuer_name=root.subject,
        subject_name=root.subject,
        public_key=root.public_key(),
        serial_number=int.from_bytes(digest[:16]) + 1,
        not_valid_before=root.not_valid_before_utc,
        not_valid_after=root.not_valid_after_utc,
        extensions=list(root.extensions),
    )
    # A kind of name that no constraint mentions is allowed. Source: RFC 5280, section 4.2.1.10.
    addresses = [x509.IPAddress(ipaddress.ip_network(text)) for text in ("0.0.0.0/0", "::/0")]
    limits = x509.NameConstraints(list(map(x509.DNSName, names)), addresses)
    purpose = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    builder = builder.add_extension(limits, critical=True).add_extension(purpose, critical=False)
    return to_pem(builder.sign(key, hashes.SHA256(), ecdsa_deterministic=True))


def is_provisional(row: ManagedCertificate) -> bool:
    """Tell whether a certificate was issued for two times, after the clock had gone back."""
    seconds = row.not_after - row.not_before
    return row.issuer == CLUSTER and seconds >= CERTIFICATE_SECONDS + 2 * BACKDATE_SECONDS


def issue(
    ca: PrivateCA, hosts: Iterable[str], now: float, future_ends: Mapping[str, float] | None = None
) -> list[ManagedCertificate]:
    """Issue a certificate with a new key for each host.

    `future_ends` has the ends of present certificates that have not begun. Either the clock was
    ahead, or it is behind now, so their successors are provisional: valid in both cases.
    """
    root = load_certificates(ca.certificate_pem.encode(), "the private CA")[0]
    signer = load_signing_key(ca.key_pem.encode(), "the key of the private CA")
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    purpose = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    rows = []
    for host in hosts:
        key = new_key()
        until = max(now + CERTIFICATE_SECONDS, (future_ends or {}).get(host, 0.0))
        # Clients ignore the common name, which is limited to 64 characters.
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host[-64:])])
        certificate = (
            _builder(key.public_key(), now, until, is_ca=False)
            .subject_name(subject)
            .issuer_name(root.subject)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
            .add_extension(purpose, critical=False)
            .add_extension(authority, critical=False)
            .sign(signer, hashes.SHA256())
        )
        row = ManagedCertificate(
            certificate_id(CLUSTER, host),
            chain_pem=to_pem(certificate),
            key_pem=key_to_pem(key),
            not_before=certificate.not_valid_before_utc.timestamp(),
            not_after=certificate.not_valid_after_utc.timestamp(),
        )
        row = with_renewal(row, now)
        rows.append(
            replace(row, renew_at=now + PROVISIONAL_SECONDS) if is_provisional(row) else row
        )
    return rows
