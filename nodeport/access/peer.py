"""Identifies the caller of an RPC: its certificate and its IP address."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Protocol
from urllib.parse import unquote

from pki.identity import CertificateIdentity, read_identity
from proto.errors import DeniedError
from proto.parsing.address import ip_of, split_port

# Parsing a certificate takes a tenth of a millisecond, and each call needs the result twice.
_CACHED_MAX = 1024


class Calls(Protocol):
    """The part of gRPC's context of a call that identifies the caller."""

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        """The properties that the TLS handshake has proved, such as the certificate."""

    def peer(self) -> str:
        """Return the caller's address in gRPC's notation."""


_read = lru_cache(_CACHED_MAX)(read_identity)


def identity_of(context: Calls) -> CertificateIdentity:
    """Return the identity in the caller's certificate.

    Raises:
        DeniedError: the caller has no certificate, or it cannot be read.
    """
    for certificate in context.auth_context().get("x509_pem_cert", ()):
        return _read(certificate)
    raise DeniedError("a certificate issued by this cluster is required")


def address_of(context: Calls) -> str:
    """Return the caller's IP address without port and brackets; "" if there is none."""
    return host_of(context.peer())


def host_of(peer: str) -> str:
    """Return the IP address in gRPC's notation: `ipv4:10.0.0.1:1234` or `ipv6:%5B::1%5D:1234`."""
    family, _, rest = unquote(peer).partition(":")
    if family not in {"ipv4", "ipv6"}:
        return ""
    # A server that listens on `::` sees IPv4 callers as `::ffff:10.0.0.1`.
    return str(ip_of(split_port(rest, "the caller's address")[0]) or "")
