"""Reads the certificates that users supply as secrets."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import override

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from pki.chain import (
    PEM_BYTES_MAX,
    RSA_BITS_MIN,
    extension_of,
    find_issuer,
    is_authority,
    key_to_pem,
    public_key_der,
    to_pem,
)
from proto.errors import InvalidError
from proto.text import decode_text, printable

CERTIFICATES_MAX = 16
"""How many certificates a secret may hold."""
_CACHED_MAX = 4096
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)


class Supplied(msgspec.Struct, frozen=True):
    """A user's certificate, followed by its issuers, and its key; or why they cannot be used."""

    chain_pem: str = ""
    key_pem: str = ""
    names: tuple[str, ...] = ()
    not_before: float = 0.0
    not_after: float = 0.0
    problem: str = ""

    def problem_for(self, host: str) -> str:
        """Return why it cannot be served for a host; "" if it can."""
        spellings = {host, f"*.{host.partition('.')[2]}"}
        if self.problem or not spellings.isdisjoint(self.names):
            return self.problem
        return f"the certificate is not for {host}, but for {printable(', '.join(self.names), 200)}"

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Supplied(names={self.names!r}, problem={self.problem!r})"


@functools.lru_cache(maxsize=_CACHED_MAX)
def read_supplied(certificate_data: bytes, key_data: bytes) -> Supplied:
    """Read PEM blocks in any order. Both arguments may be the same secret."""
    try:
        key = _key_in(_pem_in(key_data))
        chain = _chain_for(key, _certificates_in(_pem_in(certificate_data)))
        names = _server_names(chain[0])
    except InvalidError as error:
        return Supplied(problem=error.message)
    except UnsupportedAlgorithm, ValueError:  # Parts of a certificate are parsed on access.
        return Supplied(problem="the certificate is damaged, or uses an unsupported algorithm")
    return Supplied(
        "".join(map(to_pem, chain)),
        key_to_pem(key),
        names,
        chain[0].not_valid_before_utc.timestamp(),
        chain[0].not_valid_after_utc.timestamp(),
    )


def _pem_in(data: bytes) -> bytes:
    if len(data) > PEM_BYTES_MAX:
        raise InvalidError(f"the secret is longer than {PEM_BYTES_MAX} bytes")
    try:
        text = decode_text(data, "replace")
    except ValueError as error:
        raise InvalidError(str(error)) from None
    # Joined files may have a BOM in the middle, and pasted ones may be indented.
    lines = text.replace("\ufeff", "").split("\n")
    return "\n".join(line.strip() for line in lines).encode("ascii", "replace")


def _certificates_in(pem: bytes) -> list[x509.Certificate]:
    if pem.count(b"-----BEGIN CERTIFICATE-----") > CERTIFICATES_MAX:
        raise InvalidError(f"the secret has more than {CERTIFICATES_MAX} certificates")
    try:
        return list(dict.fromkeys(x509.load_pem_x509_certificates(pem)))
    except ValueError, x509.InvalidVersion:
        raise InvalidError("there is no valid PEM certificate") from None


def _key_in(pem: bytes) -> PrivateKeyTypes:
    if b"PRIVATE KEY-----" not in pem:
        raise InvalidError("there is no PEM private key: append it, or name its secret with key=")
    try:
        # The check of an RSA key would stop the manager for up to seconds. It signs nothing here.
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
    except TypeError:
        raise InvalidError("the private key is encrypted: store it without a passphrase") from None
    except ValueError, UnsupportedAlgorithm:
        raise InvalidError("the private key is damaged, or of an unsupported type") from None
    if not (
        (isinstance(key, rsa.RSAPrivateKey) and key.key_size >= RSA_BITS_MIN)
        or (isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, _CURVES))
        or isinstance(key, ed25519.Ed25519PrivateKey)
    ):
        raise InvalidError(
            f"the private key must be RSA of at least {RSA_BITS_MIN} bits, ECDSA on P-256, P-384 "
            "or P-521, or Ed25519"
        )
    return key


def _chain_for(key: PrivateKeyTypes, found: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return the key's newest certificate, and then each issuer."""
    public = public_key_der(key.public_key())
    own = [item for item in found if public_key_der(item.public_key()) == public]
    if not own:
        raise InvalidError("the private key does not belong to the certificate")
    chain = [max(own, key=lambda item: item.not_valid_after_utc)]
    others = [item for item in found if item not in own and is_authority(item)]
    while (issuer := find_issuer(chain[-1], others)) is not None:
        others.remove(issuer)
        chain.append(issuer)
    if isinstance(chain[0].signature_hash_algorithm, hashes.SHA1 | hashes.MD5):
        raise InvalidError("the certificate is signed with SHA-1 or MD5, which clients reject")
    return chain


def _server_names(leaf: x509.Certificate) -> tuple[str, ...]:
    purposes = extension_of(leaf, x509.ExtendedKeyUsage)
    if purposes is not None and ExtendedKeyUsageOID.SERVER_AUTH not in purposes:
        raise InvalidError("the certificate's extended key usage does not include TLS servers")
    names = tuple(
        str(name.value).lower()
        for name in extension_of(leaf, x509.SubjectAlternativeName) or ()
        if isinstance(name, x509.DNSName | x509.IPAddress)
    )
    if not names:
        raise InvalidError("the certificate has no subject alternative name, so clients reject it")
    return names
