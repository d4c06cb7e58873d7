"""The private CA: creates its root, and issues certificates for hosts."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from manager.certificates.schedule import with_renewal
from pki.chain import key_to_pem, load_certificates, load_signing_key, new_key, to_pem
from proto.access.keys import generate_serial_number
from proto.objects.certificates import ManagedCertificate, PrivateCA, certificate_id
from proto.routing.issuer import CLUSTER

ROOT_SECONDS = 20 * 365 * 86_400
CERTIFICATE_SECONDS = 90 * 86_400
BACKDATE_SECONDS = 3600
"""Clients whose clocks are behind by this much accept a new certificate."""


def _builder(
    key: ec.EllipticCurvePrivateKey, now: float, seconds: float, *, is_ca: bool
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
    public = key.public_key()
    return (
        x509.CertificateBuilder()
        .public_key(public)
        .serial_number(generate_serial_number())
        .not_valid_before(datetime.fromtimestamp(now - BACKDATE_SECONDS, UTC))
        .not_valid_after(datetime.fromtimestamp(now + seconds, UTC))
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def create_ca(cluster_id: str, now: float) -> PrivateCA:
    """Create the CA. Its name has the cluster's ID, so that clients can trust several."""
    key = new_key()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Swarm proxy CA {cluster_id}"[:64])])
    builder = _builder(key, now, ROOT_SECONDS, is_ca=True).subject_name(name).issuer_name(name)
    return PrivateCA(
        certificate_pem=to_pem(builder.sign(key, hashes.SHA256())), key_pem=key_to_pem(key)
    )


def issue(ca: PrivateCA, hosts: Iterable[str], now: float) -> list[ManagedCertificate]:
    """Issue a certificate with a new key for each host."""
    root = load_certificates(ca.certificate_pem.encode(), "the private CA")[0]
    signer = load_signing_key(ca.key_pem.encode(), "the key of the private CA")
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    purpose = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    rows = []
    for host in hosts:
        key = new_key()
        # Clients ignore the common name, which is limited to 64 characters.
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host[-64:])])
        certificate = (
            _builder(key, now, CERTIFICATE_SECONDS, is_ca=False)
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
        rows.append(with_renewal(row, now))
    return rows
