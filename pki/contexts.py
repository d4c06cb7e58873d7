"""TLS contexts for all connections but gRPC's: TLS 1.2 or newer, ECDHE, and AEAD ciphers only.

The module `ssl` can read a private key only from a file with a path. It gets a file in memory
(`memfd_create`), so that a key which is sealed on disk is never written there in the clear.
"""

from __future__ import annotations

import os
import ssl
from functools import lru_cache

from pki.identity import CertificateIdentity, Credentials, read_identity
from proto.system import linux

CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
_PROTOCOLS = ["http/1.1"]


def load_identity(context: ssl.SSLContext, credentials: Credentials) -> None:
    """Let a TLS context authenticate itself with a node's certificate."""
    descriptor = linux.memfd_create("node-certificate")
    try:
        with os.fdopen(os.dup(descriptor), "wb") as file:
            file.write(credentials.key_pem)
            file.write(credentials.certificate_pem)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


def server_context(credentials: Credentials) -> ssl.SSLContext:
    """Make a server's TLS context; clients may show a certificate, which is then verified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _restrict(context)
    context.verify_mode = ssl.CERT_OPTIONAL
    # A resumed session would not verify the client's certificate again.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.num_tickets = 0
    context.load_verify_locations(cadata=credentials.roots_pem.decode("ascii"))
    load_identity(context, credentials)
    return context


def client_context(roots_pem: str, credentials: Credentials | None = None) -> ssl.SSLContext:
    """Make a client's TLS context, which verifies the server's certificate and name.

    Args:
        roots_pem: the root certificates to trust.
        credentials: the client's own certificate; None for a client without one.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _restrict(context)
    context.load_verify_locations(cadata=roots_pem)
    if credentials is not None:
        load_identity(context, credentials)
    return context


def unverified_context() -> ssl.SSLContext:
    """Make the TLS context of a client that has no root certificate yet, and verifies nothing.

    The client must verify by other means whatever it receives, as a joining node does by the digest
    in its join token.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _restrict(context)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def peer_identity(ssl_object: ssl.SSLObject) -> CertificateIdentity | None:
    """Return the identity in the peer's certificate; None if the peer showed no certificate.

    The handshake has verified the certificate's chain.

    Raises:
        DeniedError: the certificate is not that of a node.
    """
    certificate = ssl_object.getpeercert(binary_form=True)
    return None if certificate is None else _identity_of(certificate)


@lru_cache(maxsize=1024)
def _identity_of(certificate: bytes) -> CertificateIdentity:
    return read_identity(ssl.DER_cert_to_PEM_cert(certificate).encode("ascii"))


def _restrict(context: ssl.SSLContext) -> None:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(CIPHERS)
    context.set_alpn_protocols(_PROTOCOLS)
