"""Sealing a private key: encrypting it so that only the unlock key can open it.

A sealed key is a text that looks like PEM. It is encrypted by AES-256-GCM with a key that is
derived from the key-encryption key (KEK), and has the KEK's identifier beside it. The standard
form, encrypted PKCS #8, does not fit: it is not authenticated, so that a wrong key looks like a
damaged file, and its slow key derivation is meant for passwords, while a KEK has 256 random bits.
"""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Iterable

from cryptography.exceptions import InvalidTag

from pki.kek import Kek
from proto.errors import CorruptError, InvalidError, LockedError
from proto.world import draw_secret

_BEGIN = "-----BEGIN SWARM SEALED KEY-----"
_END = "-----END SWARM SEALED KEY-----"
_CONTEXT = b"swarm sealed node key 1"
_NONCE_BYTES = 12
_IDENTIFIER_BYTES = 8
_LINE = 64


def is_sealed(text: bytes) -> bool:
    """Tell whether the text of a private key is sealed."""
    return text.startswith(_BEGIN.encode())


def seal_key(key_pem: bytes, kek: Kek) -> bytes:
    """Seal a private key by a KEK."""
    nonce = draw_secret(_NONCE_BYTES)
    associated = _CONTEXT + kek.identifier
    data = kek.identifier + nonce + kek.cipher().encrypt(nonce, key_pem, associated)
    encoded = base64.b64encode(data).decode("ascii")
    lines = [encoded[start : start + _LINE] for start in range(0, len(encoded), _LINE)]
    return "\n".join([_BEGIN, *lines, _END, ""]).encode()


def unseal_key(text: bytes, keks: Iterable[Kek], path: str) -> tuple[bytes, Kek]:
    """Open a sealed private key with whichever of the given KEKs sealed it.

    Args:
        text: the sealed key.
        keks: the KEKs to try.
        path: the file that the text is from, for errors.

    Returns:
        The private key in the clear, and the KEK that sealed it.

    Raises:
        LockedError: no KEK was given.
        InvalidError: another KEK sealed the private key.
        CorruptError: the text is damaged.
    """
    body = text.decode("ascii", "replace").strip().removeprefix(_BEGIN)
    encoded = body.removesuffix(_END)
    if encoded == body:
        raise CorruptError(path, len(text), "the sealed key is truncated")
    try:
        data = base64.b64decode("".join(encoded.split()), validate=True)
    except binascii.Error:
        raise CorruptError(path, 0, "the sealed key is not base64") from None
    identifier, sealed = data[:_IDENTIFIER_BYTES], data[_IDENTIFIER_BYTES + _NONCE_BYTES :]
    nonce = data[_IDENTIFIER_BYTES : _IDENTIFIER_BYTES + _NONCE_BYTES]
    given = list(keks)
    if not given:
        raise LockedError
    for kek in given:
        if hmac.compare_digest(kek.identifier, identifier):
            try:
                return kek.cipher().decrypt(nonce, sealed, _CONTEXT + identifier), kek
            except InvalidTag, ValueError:
                raise CorruptError(path, 0, "the sealed key failed authentication") from None
    raise InvalidError("swarm could not be unlocked: invalid key provided")
