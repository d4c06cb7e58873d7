"""Certificate signing requests (CSRs), with which nodes and people ask for a certificate."""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from proto.access.keys import generate_private_key


def new_key_and_csr(common_name: str = "") -> tuple[bytes, bytes]:
    """Make a private key and a certificate signing request for it, both in PEM.

    The key is an ECDSA key on the curve P-256, in PKCS #8 and unencrypted. The request's common
    name is only informative: the authority decides which names the certificate gets.
    """
    key = generate_private_key()
    names = [x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else []
    csr = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name(names))
        .sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return key_pem, csr.public_bytes(serialization.Encoding.PEM)
