"""Creates a self-signed root certificate, for a new cluster or a rotation."""

from __future__ import annotations

import datetime as dt
from typing import override

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from pki.clocks import BACKDATE_SECONDS, compute_root_expiry
from proto.access.keys import generate_private_key, generate_serial_number

COMMON_NAME = "swarm-ca"


class RootCA(msgspec.Struct, frozen=True):
    """A root certificate and its private key (PKCS #8), both in PEM."""

    certificate_pem: str
    key_pem: str

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "RootCA(hidden)"


def key_usage(*, is_authority: bool) -> x509.KeyUsage:
    """Return the extension that says what a key is for.

    The key of an authority signs certificates, the key of a node signs handshakes.
    """
    return x509.KeyUsage(
        digital_signature=not is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )


def create_root(now: float) -> RootCA:
    """Create a self-signed ECDSA P-256 root certificate that is valid for 20 years.

    It is valid from an hour ago, because the clocks of nodes differ. The key always comes from the
    system's random source; there is no argument for another one, which might be predictable.

    Args:
        now: seconds since the epoch.
    """
    key = generate_private_key()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, COMMON_NAME)])
    moment = dt.datetime.fromtimestamp(int(now), tz=dt.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(generate_serial_number())
        .not_valid_before(moment - dt.timedelta(seconds=BACKDATE_SECONDS))
        .not_valid_after(dt.datetime.fromtimestamp(int(compute_root_expiry(now)), tz=dt.UTC))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_usage(is_authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    certificate_pem = certificate.public_bytes(serialization.Encoding.PEM)
    return RootCA(certificate_pem.decode("ascii"), key_pem.decode("ascii"))
