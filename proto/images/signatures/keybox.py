"""The encryption of cosign's private keys: scrypt and NaCl's secretbox, in a JSON document. Pure.

Source: the files that `cosign generate-key-pair` writes.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from proto.errors import InvalidError
from proto.parsing.json_text import JsonError, decode_json

# ruff: noqa: PLC0415 -- Daemons verify signatures, and never decrypt a key.

_KDF = "scrypt"
_CIPHER = "nacl/secretbox"
_KEY_BYTES = _SALT_BYTES = 32
_NONCE_BYTES = 24


class _Cost(msgspec.Struct, frozen=True):
    n: int = msgspec.field(name="N")
    r: int
    p: int


class _Kdf(msgspec.Struct):
    name: str
    params: _Cost
    salt: bytes


class _Cipher(msgspec.Struct):
    name: str
    nonce: bytes


class _Box(msgspec.Struct):
    kdf: _Kdf
    cipher: _Cipher
    ciphertext: bytes


_WRITTEN_COST = _Cost(65536, 8, 1)
# cosign reads only these. Others could take any amount of memory.
_COSTS = (_Cost(32768, 8, 1), _WRITTEN_COST, _Cost(131072, 8, 1))


def _derived(password: bytes, kdf: _Kdf) -> bytes:
    cost = kdf.params
    return Scrypt(kdf.salt, _KEY_BYTES, cost.n, cost.r, cost.p).derive(password)


def wrong_password(what: str) -> InvalidError:
    """Return the error for a key that cannot be decrypted."""
    return InvalidError(f"cannot decrypt {what}: the password is wrong, or the file is damaged")


def encrypt(data: bytes, password: bytes, random_bytes: Callable[[int], bytes]) -> bytes:
    """Return the document with the encrypted data."""
    from nacl.secret import SecretBox

    kdf = _Kdf(_KDF, _WRITTEN_COST, random_bytes(_SALT_BYTES))
    nonce = random_bytes(_NONCE_BYTES)
    ciphertext = SecretBox(_derived(password, kdf)).encrypt(data, nonce).ciphertext
    return msgspec.json.encode(_Box(kdf, _Cipher(_CIPHER, nonce), ciphertext))


def decrypt(document: bytes, password: Callable[[], bytes], what: str) -> bytes:
    """Return the data in a document; `password` is called once that is known to be well-formed.

    Raises:
        InvalidError: the document is malformed, or the password is wrong.
    """
    from nacl.exceptions import CryptoError
    from nacl.secret import SecretBox

    try:
        box = decode_json(document, _Box)
    except JsonError as error:
        raise InvalidError(f"{what} is damaged: its content {error}") from None
    if (box.kdf.name, box.cipher.name) != (_KDF, _CIPHER) or box.kdf.params not in _COSTS:
        raise InvalidError(f"{what} is encrypted with parameters that cosign does not use")
    try:
        return SecretBox(_derived(password(), box.kdf)).decrypt(box.ciphertext, box.cipher.nonce)
    except CryptoError:
        raise wrong_password(what) from None
