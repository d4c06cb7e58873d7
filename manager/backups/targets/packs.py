"""Saves the intact blobs of a corrupt pack, which other backups may need. Pure.

restic 0.14 can only drop a whole pack. Blobs are authenticated one by one, so they are copied as
they are, and only the header is new.

Source: restic's manual, "References": "Repository Format", "Pack Format" and "Indexing".
"""

from __future__ import annotations

import hmac
import struct
from collections.abc import Iterator, Sequence
from typing import Annotated, Literal, override

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

IV_BYTES = 16
_MAC_BYTES = 16
_PLAIN, _COMPRESSED = struct.Struct("<BI32s"), struct.Struct("<BII32s")
_LENGTH = struct.Struct("<I")
_TYPES: tuple[Literal["data"], Literal["tree"]] = ("data", "tree")
_IS_COMPRESSED = 2


class MasterKey(msgspec.Struct, frozen=True):
    """The output of `restic cat masterkey`."""

    mac: dict[str, bytes]
    encrypt: bytes

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "MasterKey()"


class Blob(msgspec.Struct, frozen=True, gc=False):
    """A blob's place in a pack, as in the output of `restic cat index`."""

    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]
    type: Literal["data", "tree"]
    offset: int
    length: int
    uncompressed_length: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0


def _apply_cipher(key: bytes, iv: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(iv)).encryptor().update(data)


def _sign(key: MasterKey, iv: bytes, ciphertext: bytes) -> bytes:
    encrypted_iv = _apply_cipher(key.mac["k"], iv, bytes(IV_BYTES))
    return Poly1305.generate_tag(key.mac["r"] + encrypted_iv, ciphertext)


def _is_intact(key: MasterKey, sealed: bytes) -> bool:
    return len(sealed) >= IV_BYTES + _MAC_BYTES and hmac.compare_digest(
        _sign(key, sealed[:IV_BYTES], sealed[IV_BYTES:-_MAC_BYTES]), sealed[-_MAC_BYTES:]
    )


def _read_header(key: MasterKey, pack: bytes) -> Iterator[Blob]:
    size = int.from_bytes(pack[-_LENGTH.size :], "little")
    sealed = pack[-_LENGTH.size - size : -_LENGTH.size]
    if not _is_intact(key, sealed):
        return
    header = _apply_cipher(key.encrypt, sealed[:IV_BYTES], sealed[IV_BYTES:-_MAC_BYTES])
    position = offset = 0
    while position < len(header):
        form = _COMPRESSED if header[position] & _IS_COMPRESSED else _PLAIN
        if position + form.size > len(header):
            return
        kind, length, *uncompressed, digest = form.unpack_from(header, position)
        yield Blob(digest.hex(), _TYPES[kind & 1], offset, length, sum(uncompressed))
        position, offset = position + form.size, offset + length


def _encode_entry(blob: Blob) -> bytes:
    kind, digest = _TYPES.index(blob.type), bytes.fromhex(blob.id)
    if not blob.uncompressed_length:
        return _PLAIN.pack(kind, blob.length, digest)
    return _COMPRESSED.pack(kind | _IS_COMPRESSED, blob.length, blob.uncompressed_length, digest)


def salvage_pack(key: MasterKey, pack: bytes, indexed: Sequence[Blob], iv: bytes) -> bytes:
    """Return a pack of the intact blobs that the header or else the index names; b"" if none is."""
    blobs = sorted(set(_read_header(key, pack)) or set(indexed), key=lambda blob: blob.offset)
    intact = {
        blob: sealed
        for blob in blobs
        if len(sealed := pack[blob.offset : blob.offset + blob.length]) == blob.length
        and _is_intact(key, sealed)
    }
    if not intact:
        return b""
    header = _apply_cipher(key.encrypt, iv, b"".join(map(_encode_entry, intact)))
    header = iv + header + _sign(key, iv, header)
    return b"".join((*intact.values(), header, _LENGTH.pack(len(header))))
