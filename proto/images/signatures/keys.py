"""Reads signing keys, and signs and verifies with them. Pure.

As in cosign, ECDSA and RSA (PKCS #1 v1.5) sign a SHA-256 hash, and Ed25519 signs the message.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Callable

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from proto.errors import InvalidError
from proto.images.signatures import keybox

type PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey | ed25519.Ed25519PublicKey
type PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey

KEY_FILE_CHARACTERS_MAX = 64 * 1024
RSA_BITS_MIN = 2048
RSA_BITS_MAX = 8192
SHORT_FINGERPRINT_LENGTH = 12

_COSIGN_LABELS = ("ENCRYPTED SIGSTORE PRIVATE KEY", "ENCRYPTED COSIGN PRIVATE KEY")
_PRIVATE_LABELS = (
    *(*_COSIGN_LABELS, "ENCRYPTED PRIVATE KEY"),
    *("PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"),
)
_PUBLIC_LABELS = ("PUBLIC KEY", "RSA PUBLIC KEY")
_MARKER = re.compile(r"-----(BEGIN|END) ([A-Z0-9 ]{1,60})-----")
_LINE_LENGTH = 64
# cosign 3 signs with the hash that matches the size of a larger curve.
_CURVE_HASHES: dict[str, tuple[hashes.HashAlgorithm, ...]] = {
    "secp256r1": (hashes.SHA256(),),
    "secp384r1": (hashes.SHA256(), hashes.SHA384()),
    "secp521r1": (hashes.SHA256(), hashes.SHA512()),
}


def _blocks(text: str, what: str) -> list[tuple[str, str]]:
    """Return the label and the body of each PEM block; text around them is ignored."""
    if len(text) > KEY_FILE_CHARACTERS_MAX:
        raise InvalidError(f"{what} is too large for a key: the limit is 64 KiB")
    # Web pages replace spaces, and CI variables escape line ends.
    text = text.replace("\N{NO-BREAK SPACE}", " ").replace("\\n", "\n")
    markers = list(_MARKER.finditer(text))
    if not markers:
        raise InvalidError(f"{what} is not a PEM file: it has no line -----BEGIN ...-----")
    blocks = []
    for position in range(0, len(markers), 2):
        begin, *ends = markers[position : position + 2]
        if begin[1] != "BEGIN" or not ends or ends[0].groups() != ("END", begin[2]):
            raise InvalidError(f"{what} is truncated: its {begin[2]} lacks a BEGIN or END line")
        blocks.append((begin[2], text[begin.end() : ends[0].start()]))
    return blocks


def _decoded(body: str, what: str) -> bytes:
    try:
        return base64.b64decode("".join(body.split()), validate=True)
    except binascii.Error, ValueError:
        raise InvalidError(f"{what} is damaged: its key is not valid base64") from None


def _pem(label: str, data: bytes) -> str:
    text = base64.b64encode(data).decode()
    lines = (text[start : start + _LINE_LENGTH] for start in range(0, len(text), _LINE_LENGTH))
    return "\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""))


def _supported(key: object, what: str) -> PublicKey:
    if isinstance(key, rsa.RSAPublicKey):
        if not RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX:
            raise InvalidError(
                f"{what} has an RSA key of {key.key_size} bits: use {RSA_BITS_MIN} to "
                f"{RSA_BITS_MAX} bits"
            )
        return key
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _CURVE_HASHES:
        return key
    if isinstance(key, ed25519.Ed25519PublicKey):
        return key
    raise _unsupported(what)


def _unsupported(what: str) -> InvalidError:
    return InvalidError(
        f"{what} has an unsupported type of key: use ECDSA (P-256, P-384, P-521), RSA or Ed25519"
    )


def load_public_keys(text: str, what: str) -> list[PublicKey]:
    """Read the public keys of a PEM file; `what` names it in errors.

    Raises:
        InvalidError: it has none, a damaged or unsupported one, or anything else.
    """
    keys = []
    for label, body in _blocks(text, what):
        if label.endswith("PRIVATE KEY"):
            raise InvalidError(f"{what} has a private key: use the public key, such as cosign.pub")
        if label not in _PUBLIC_LABELS:
            raise InvalidError(f"{what} has a PEM block of type {label}, not a PUBLIC KEY")
        try:
            key = serialization.load_der_public_key(_decoded(body, what))
        except UnsupportedAlgorithm:
            raise _unsupported(what) from None
        except ValueError:
            raise InvalidError(f"{what} is damaged: its public key cannot be read") from None
        keys.append(_supported(key, what))
    return keys


def load_private_key(text: str, what: str, password: Callable[[], bytes]) -> PrivateKey:
    """Read the private key of a PEM file; `password` is called only if it is encrypted.

    Raises:
        InvalidError: it has none or several, it is damaged, or the password is wrong.
    """
    blocks = _blocks(text, what)
    private = [block for block in blocks if block[0] in _PRIVATE_LABELS]
    if not private:
        raise InvalidError(
            f"{what} has a PEM block of type {blocks[0][0]}: signing needs a private key in the "
            "format of cosign or OpenSSL, such as cosign.key"
        )
    if len(private) > 1:
        raise InvalidError(f"{what} has {len(private)} private keys: keep one in each file")
    label, body = private[0]
    if "Proc-Type:" in body:
        raise InvalidError(
            f"{what} is encrypted in OpenSSL's old format: convert it with openssl pkcs8 -topk8"
        )
    data, secret = _decoded(body, what), None
    if label in _COSIGN_LABELS:
        data = keybox.decrypt(data, password, what)
    elif label.startswith("ENCRYPTED"):
        secret = password()
    try:
        key = serialization.load_der_private_key(data, secret)
    except UnsupportedAlgorithm:
        raise _unsupported(what) from None
    except ValueError, TypeError:
        if secret is not None:
            raise keybox.wrong_password(what) from None
        raise InvalidError(f"{what} is damaged: its private key cannot be read") from None
    _supported(key.public_key(), what)
    assert isinstance(
        key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey
    )
    return key


def encrypted_pem(key: PrivateKey, password: bytes, random_bytes: Callable[[int], bytes]) -> str:
    """Return a private key as cosign writes it to `cosign.key`."""
    data = key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return _pem(_COSIGN_LABELS[0], keybox.encrypt(data, password, random_bytes))


def _der(key: PublicKey) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def public_pem(key: PublicKey) -> str:
    """Return a public key as cosign writes it to `cosign.pub`."""
    return _pem(_PUBLIC_LABELS[0], _der(key))


def fingerprint(key: PublicKey) -> str:
    """Return the SHA-256 hash of a public key's DER encoding, in hex digits."""
    return hashlib.sha256(_der(key)).hexdigest()


def short_fingerprint(key: PublicKey) -> str:
    """Return the name of a key in messages and lists."""
    return fingerprint(key)[:SHORT_FINGERPRINT_LENGTH]


def sign(key: PrivateKey, message: bytes) -> bytes:
    """Sign a message."""
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key.sign(message, ec.ECDSA(hashes.SHA256()))
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(message, padding.PKCS1v15(), hashes.SHA256())
    return key.sign(message)


def verifies(key: PublicKey, message: bytes, signature: bytes) -> bool:
    """Tell whether a key has signed a message."""
    curve = key.curve.name if isinstance(key, ec.EllipticCurvePublicKey) else ""
    for algorithm in _CURVE_HASHES.get(curve, (hashes.SHA256(),)):
        try:
            if isinstance(key, ec.EllipticCurvePublicKey):
                key.verify(signature, message, ec.ECDSA(algorithm))
            elif isinstance(key, rsa.RSAPublicKey):
                key.verify(signature, message, padding.PKCS1v15(), algorithm)
            else:
                key.verify(signature, message)
        except InvalidSignature:
            continue
        return True
    return False
