"""The file of a backup: a header that protects a random key, and the body that this key encrypts.

    swarm-backup 1 argon2id BASE64     salt, nonce, and the key under AES-256-GCM
    swarm-backup 1 x25519 BASE64       the key under HPKE, for a recipient's public key

The body follows the line; only daemons read it (`manager/store/backup_file.py`). With `1+images` in
place of the 1, the body has the cluster's images as well (`manager/controllers/images/backup.py`).

Source: RFC 9106, section 4, the second recommended setting; RFC 9180, the base mode.
"""

from __future__ import annotations

import base64
import secrets
import unicodedata
from typing import Literal, NamedTuple

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from cli.errors import CommandError
from proto.errors import InvalidError
from proto.volumes.backuprecords import KEY_PURPOSE, KEY_SUITE, wrap_key
from proto.volumes.backups import BACKUP_KEY_BYTES, NONCE_BYTES

HEADER_BYTES_MAX = 512
_NAME = b"swarm-backup"
_FORMAT, _FORMAT_WITH_IMAGES = b"1", b"1+images"
_SALT_BYTES = 16


class BackupHeader(NamedTuple):
    """The encrypted key of a backup's body, and how it was encrypted."""

    method: Literal["argon2id", "x25519"]
    wrapped: bytes
    has_images: bool = False

    def line(self) -> bytes:
        """Return the first line of the file."""
        number = _FORMAT_WITH_IMAGES if self.has_images else _FORMAT
        words = (_NAME, number, self.method.encode(), base64.b64encode(self.wrapped))
        return b" ".join(words) + b"\n"


def read_header(line: bytes) -> BackupHeader:
    """Read the first line of a backup.

    Raises:
        CommandError: the file is no backup, or one of a newer version.
    """
    try:
        name, number, method, text = line.split()
        wrapped = base64.b64decode(text, validate=True)
    except ValueError:
        name = number = method = wrapped = b""
    if name != _NAME:
        raise CommandError("this file is not a backup: specify a file written by swarm backup")
    if number not in {_FORMAT, _FORMAT_WITH_IMAGES} or method not in {b"argon2id", b"x25519"}:
        raise CommandError(
            "this backup was written by a newer version of swarm: install that version"
        )
    has_images = number == _FORMAT_WITH_IMAGES
    return BackupHeader("argon2id" if method == b"argon2id" else "x25519", wrapped, has_images)


def may_be_replaced(beginning: bytes) -> bool:
    """Tell whether a file that begins like this is empty or a backup, of whichever version."""
    return not beginning or beginning.startswith(_NAME + b" ")


def _cipher_of(passphrase: str, salt: bytes) -> AESGCM:
    # Keyboards and systems differ in how they compose letters with accents.
    text = unicodedata.normalize("NFC", passphrase).encode(errors="surrogateescape")
    kdf = Argon2id(salt=salt, length=BACKUP_KEY_BYTES, iterations=3, lanes=4, memory_cost=1 << 16)
    return AESGCM(kdf.derive(text))


def for_passphrase(key: bytes, passphrase: str) -> BackupHeader:
    """Encrypt the key of a body for whoever knows the passphrase."""
    salt, nonce = secrets.token_bytes(_SALT_BYTES), secrets.token_bytes(NONCE_BYTES)
    sealed = _cipher_of(passphrase, salt).encrypt(nonce, key, KEY_PURPOSE)
    return BackupHeader("argon2id", salt + nonce + sealed)


def by_passphrase(header: BackupHeader, passphrase: str) -> bytes:
    """Return the key of the body.

    Raises:
        CommandError: the passphrase is wrong.
    """
    salt, rest = header.wrapped[:_SALT_BYTES], header.wrapped[_SALT_BYTES:]
    try:
        cipher = _cipher_of(passphrase, salt)
        return cipher.decrypt(rest[:NONCE_BYTES], rest[NONCE_BYTES:], KEY_PURPOSE)
    except InvalidTag, ValueError:
        raise CommandError("the passphrase is wrong, or the backup is corrupt") from None


def new_key_pair() -> tuple[bytes, bytes]:
    """Return a new private key and its public key, both as PEM."""
    key, pem = X25519PrivateKey.generate(), serialization.Encoding.PEM
    return (
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo),
    )


def for_recipient(key: bytes, public_pem: str) -> BackupHeader:
    """Encrypt the key of a body for whoever has the private key to a public one.

    Raises:
        CommandError: the text is no such public key.
    """
    try:
        return BackupHeader("x25519", wrap_key(key, public_pem))
    except InvalidError as error:
        raise CommandError(error.message) from None


def is_recipient(public_pem: str, private_pem: str) -> bool:
    """Tell whether a private key opens what is encrypted for a public one."""
    try:
        by_identity(for_recipient(bytes(BACKUP_KEY_BYTES), public_pem), private_pem)
    except CommandError:
        return False
    return True


def by_identity(header: BackupHeader, private_pem: str) -> bytes:
    """Return the key of the body.

    Raises:
        CommandError: the text is no private key, or not that of the recipient.
    """
    try:
        private = serialization.load_pem_private_key(private_pem.encode(), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        private = None
    if not isinstance(private, X25519PrivateKey):
        raise CommandError(
            "--identity requires the private key (FILE) created by: swarm backup-key FILE"
        )
    try:
        return KEY_SUITE.decrypt(header.wrapped, private, info=KEY_PURPOSE)
    except InvalidTag, ValueError:
        raise CommandError("the backup was encrypted with a different key, or is corrupt") from None
