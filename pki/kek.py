"""The key-encryption key (KEK), which encrypts a node's other keys on disk.

With autolock on, the KEK is the unlock key that `swarm unlock` asks for. As text it has Docker's
form: `SWMKEY-1-` and the standard base64 of 32 bytes without padding. The object never shows the
key, compares it in constant time, and encrypts only with keys that are derived from it.
"""

from __future__ import annotations

import base64
import hmac
import struct
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn, override

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from proto.errors import CorruptError, InvalidError

RandomBytes = Callable[[int], bytes]

KEY_BYTES = 32

_UNLOCK_KEY_PREFIX = "SWMKEY-1-"
_VERSION = 1
_ID_BYTES = 8
_MAGIC = b"SWMK"
_FILE = struct.Struct(">4sB32s")
_CRC = struct.Struct(">I")

KEK_FILE_BYTES = _FILE.size + _CRC.size


class Kek:
    """A key-encryption key; with autolock on it is the unlock key."""

    __slots__ = ("_secret",)

    def __init__(self, secret: bytes) -> None:
        """Keep the 32 bytes of the key.

        Raises:
            InvalidError: the key has another length.
        """
        if len(secret) != KEY_BYTES:
            raise InvalidError(f"invalid key: an unlock key has {KEY_BYTES} bytes")
        self._secret = bytes(secret)

    @classmethod
    def generate(cls, rng_bytes: RandomBytes) -> Kek:
        """Make a new key from random bytes."""
        return cls(rng_bytes(KEY_BYTES))

    @classmethod
    def parse(cls, text: str) -> Kek:
        """Read an unlock key in the form that `format` returns.

        Raises:
            InvalidError: the text is no unlock key; the message does not repeat the text.
        """
        text = text.strip()
        encoded = text.removeprefix(_UNLOCK_KEY_PREFIX)
        try:
            if encoded == text:
                raise InvalidError(f"invalid key string: it must start with {_UNLOCK_KEY_PREFIX}")
            secret = base64.b64decode(encoded + "=", validate=True)
            key = cls(secret)
        except ValueError:
            raise InvalidError("invalid key string: it is not base64") from None
        # The last letter of base64 has unused bits. Only one text is accepted for each key.
        if not hmac.compare_digest(key.format(), text):
            raise InvalidError("invalid key string: it is not base64")
        return key

    def format(self) -> str:
        """Return the key as text for the operator; the text is the secret itself."""
        encoded = base64.b64encode(self._secret).decode("ascii").rstrip("=")
        return _UNLOCK_KEY_PREFIX + encoded

    @property
    def identifier(self) -> bytes:
        """An identifier of the key, from which the key cannot be derived."""
        return _derive(self._secret, b"swarm kek identifier 1", _ID_BYTES)

    def cipher(self) -> AESGCM:
        """Return the cipher that encrypts the key ring and the node's private key."""
        return AESGCM(_derive(self._secret, b"swarm kek ring 1", KEY_BYTES))

    def encode_file(self) -> bytes:
        """Return the content of the key file, in which the key is stored while autolock is off."""
        body = _FILE.pack(_MAGIC, _VERSION, self._secret)
        return body + _CRC.pack(zlib.crc32(body))

    @classmethod
    def decode_file(cls, path: Path, data: bytes) -> Kek:
        """Read the content of a key file; `path` names the file in an error.

        Raises:
            CorruptError: the content is damaged.
        """
        body, crc = data[: _FILE.size], data[_FILE.size :]
        if len(body) < _FILE.size or crc != _CRC.pack(zlib.crc32(body)):
            raise CorruptError(str(path), 0, "the key file's checksum does not match")
        magic, version, secret = _FILE.unpack(body)
        if (magic, version) != (_MAGIC, _VERSION):
            raise CorruptError(str(path), 0, "the key file has an unknown format")
        return cls(secret)

    @override
    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Kek):
            return NotImplemented
        return hmac.compare_digest(self._secret, other._secret)

    # Looking a key up in a dictionary would take a time that depends on the key.
    __hash__ = None  # type: ignore[assignment]

    @override
    def __repr__(self) -> str:
        return "Kek(hidden)"

    @override
    def __reduce__(self) -> NoReturn:
        raise TypeError("a key is not pickled")


def _derive(secret: bytes, info: bytes, length: int) -> bytes:
    return HKDF(algorithm=SHA256(), length=length, salt=None, info=info).derive(secret)
