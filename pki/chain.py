"""Reading certificates, and checking that they lead to a trusted root and fit their keys. Pure.

These functions check names and signatures, not dates: the TLS handshake refuses a certificate that
is not valid at the moment, and `pki.clocks` explains why it is not. Two roots can have the same
name. Therefore a certificate counts as an issuer only if its key made the signature.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from proto.access.keys import generate_private_key
from proto.errors import InvalidError

# The longest chain that Swarm makes has three certificates: the node's, the new root's as signed by
# the old root, and the old root's.
CHAIN_LENGTH_MAX = 4
# Longer texts are refused before they are parsed.
PEM_BYTES_MAX = 64 * 1024

# Source: swarmkit ca/certificates.go (validateSignatureAlgorithm and the RSA minimum).
RSA_BITS_MIN = 2_048


SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

_Pem = serialization.Encoding.PEM
_Der = serialization.Encoding.DER


def load_certificates(pem: bytes, what: str) -> list[x509.Certificate]:
    """Read all certificates of a PEM text; there is at least one.

    Args:
        pem: the text.
        what: what the text is called in an error, such as "the root certificate".

    Raises:
        InvalidError: the text has no certificate, or is longer than `PEM_BYTES_MAX`.
    """
    if len(pem) > PEM_BYTES_MAX:
        raise InvalidError(f"{what} is longer than {PEM_BYTES_MAX} bytes")
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise InvalidError(f"{what} is not a PEM certificate: {error}") from error


def to_pem(certificate: x509.Certificate) -> str:
    """Write a certificate as PEM, always in the same form: join tokens have a digest of it."""
    return certificate.public_bytes(_Pem).decode("ascii")


def is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Tell whether a certificate names this issuer and has a signature by the issuer's key."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def find_issuer(
    certificate: x509.Certificate, candidates: Iterable[x509.Certificate]
) -> x509.Certificate | None:
    """Return the first of the candidates that issued the certificate; None if none of them did."""
    for candidate in candidates:
        if is_issued_by(certificate, candidate):
            return candidate
    return None


def extension_of[E: x509.ExtensionType](certificate: x509.Certificate, kind: type[E]) -> E | None:
    """Return the extension of this kind; None if the certificate does not have it.

    Raises:
        InvalidError: the certificate's extensions cannot be read.
    """
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise InvalidError(f"the extensions of a certificate cannot be read: {error}") from error


def is_authority(certificate: x509.Certificate) -> bool:
    """Tell whether a certificate is an authority's, which may sign other certificates."""
    constraints = extension_of(certificate, x509.BasicConstraints)
    usage = extension_of(certificate, x509.KeyUsage)
    return constraints is not None and constraints.ca and (usage is None or usage.key_cert_sign)


def leads_to_root(chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]) -> bool:
    """Tell whether one of the roots issued the first certificate of a chain.

    The other certificates of the chain may be authorities in between.
    """
    current, others = chain[0], list(chain[1:])
    for _ in range(CHAIN_LENGTH_MAX):
        if find_issuer(current, roots) is not None:
            return True
        issuer = find_issuer(current, others)
        if issuer is None or not is_authority(issuer):
            return False
        others.remove(issuer)
        current = issuer
    return False


def check_chain(certificate_pem: bytes, roots_pem: bytes, what: str) -> None:
    """Refuse a certificate that does not lead to a trusted root.

    Args:
        certificate_pem: the certificate, followed by intermediate ones.
        roots_pem: the root certificates to trust.
        what: what the certificate is called in an error.

    Raises:
        InvalidError: no chain leads to a root, or one of the texts cannot be read.
    """
    chain = load_certificates(certificate_pem, what)
    roots = load_certificates(roots_pem, "the trusted root certificates")
    if not leads_to_root(chain, roots):
        raise InvalidError(
            f"{what} was not issued by a trusted root CA: its issuer is "
            f"{chain[0].issuer.rfc4514_string()}"
        )


def load_signing_key(key_pem: bytes, what: str) -> SigningKey:
    """Read a private key: ECDSA, or RSA of at least 2048 bits.

    Args:
        key_pem: the key, unencrypted.
        what: what the key is called in an error; the key itself never appears in one.

    Raises:
        InvalidError: the text is not a private key of these kinds.
    """
    try:
        key = serialization.load_pem_private_key(key_pem, None)
    except ValueError, TypeError:
        raise InvalidError(f"{what} is not an unencrypted PEM private key") from None
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= RSA_BITS_MIN:
        return key
    raise InvalidError(f"{what} is neither an ECDSA key nor an RSA key of {RSA_BITS_MIN} bits")


def new_key() -> ec.EllipticCurvePrivateKey:
    """Generate an ECDSA key on P-256."""
    return generate_private_key()


def key_to_pem(key: PrivateKeyTypes) -> str:
    """Write a private key as unencrypted PKCS #8."""
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(_Pem, form, serialization.NoEncryption()).decode("ascii")


def check_key(certificate: x509.Certificate, key_pem: bytes, what: str) -> None:
    """Refuse a private key that does not belong to a certificate.

    Raises:
        InvalidError: the key belongs to another certificate, or cannot be read.
    """
    key = load_signing_key(key_pem, f"the key of {what}")
    if public_key_der(key.public_key()) != public_key_der(certificate.public_key()):
        raise InvalidError(f"the private key does not belong to {what}")


def public_key_der(key: object) -> bytes:
    """Write a public key of any kind as SubjectPublicKeyInfo in DER."""
    assert hasattr(key, "public_bytes")
    written = key.public_bytes(_Der, serialization.PublicFormat.SubjectPublicKeyInfo)
    assert isinstance(written, bytes)
    return written


def subject_base64(certificate: x509.Certificate) -> str:
    """Return the name of the certificate's subject, as DER in base 64."""
    return base64.b64encode(certificate.subject.public_bytes()).decode("ascii")


def public_key_base64(certificate: x509.Certificate) -> str:
    """Return the certificate's public key, as DER in base 64."""
    return base64.b64encode(public_key_der(certificate.public_key())).decode("ascii")
