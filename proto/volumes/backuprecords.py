"""The records in a backup target, which have the password and the backups of one repository.

    swarm-backup-record 1 BASE64        the target's key under HPKE, for the recipient
    nonce, and JSON under AES-256-GCM   a `BackupSet`, whose fields are only ever appended

All records of a target have the same key, so the private key and any one of them open all.

Source: RFC 9180, the base mode.
"""

from __future__ import annotations

import base64
import binascii

import msgspec
from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hpke, serialization
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proto.errors import InvalidError, PreconditionError
from proto.objects import BackupSet
from proto.volumes.backups import NONCE_BYTES

KEY_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
KEY_PURPOSE = b"swarm backup key 1"
_NAME, _FORMAT = b"swarm-backup-record", b"1"
_PURPOSE = b"swarm backup record 1"


def wrap_key(key: bytes, public_pem: str) -> bytes:
    """Encrypt a key for whoever has the private key to a public one.

    Raises:
        InvalidError: the text is no such public key.
    """
    refusal = InvalidError(
        "--recipient requires the public key (FILE.pub) created by: swarm backup-key FILE"
    )
    try:
        public = serialization.load_pem_public_key(public_pem.encode())
        if isinstance(public, X25519PublicKey):
            return KEY_SUITE.encrypt(key, public, info=KEY_PURPOSE)
    except ValueError, UnsupportedAlgorithm:
        raise refusal from None
    raise refusal


def seal_record(row: BackupSet, key: bytes, recipient: str, nonce: bytes) -> bytes:
    """Return the content of a record's file."""
    header = b" ".join((_NAME, _FORMAT, base64.b64encode(wrap_key(key, recipient))))
    return header + b"\n" + nonce + AESGCM(key).encrypt(nonce, msgspec.json.encode(row), _PURPOSE)


def read_wrapped_key(record: bytes) -> bytes:
    """Return the encrypted key of a record.

    Raises:
        InvalidError: this is no record, or a damaged one.
        PreconditionError: a newer version has written it.
    """
    header, _, body = record.partition(b"\n")
    match header.split():
        case [name, number, _, *_] if name == _NAME and number != _FORMAT:
            raise PreconditionError("a newer version of swarm has written this backup: install it")
        case [name, _, text] if name == _NAME and body:
            try:
                return base64.b64decode(text, validate=True)
            except binascii.Error:
                raise InvalidError("the backup record is damaged") from None
        case _:
            raise InvalidError("this is not a file from the folder records of a backup target")


def open_record(record: bytes, key: bytes) -> BackupSet:
    """Decrypt a record; raises as `read_wrapped_key`."""
    read_wrapped_key(record)
    body = record.partition(b"\n")[2]
    try:
        plain = AESGCM(key).decrypt(body[:NONCE_BYTES], body[NONCE_BYTES:], _PURPOSE)
        return msgspec.json.decode(plain, type=BackupSet)
    except InvalidTag, ValueError:
        raise InvalidError("the backup record is damaged, or has another key") from None
