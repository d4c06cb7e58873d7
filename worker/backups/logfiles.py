"""The files in a target that have a database's log: their names, and their encryption. Pure.

    logs/DIRECTORY/CHAIN.START.PREVIOUS.END.DIGEST.MILLISECONDS    nonce, and zstd under AES-256-GCM

The name is authenticated with the content. Its digests are those of the log's last bytes before
both positions, so files join only if they are of one history.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from compression import zstd
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proto.errors import RuntimeFailedError
from proto.volumes.backups import NONCE_BYTES

FILE_BYTES_MAX = 8 << 20
"""How much log one file has; it travels in one message."""
NO_DIGEST = "0" * 16
"""Precedes the first file of a chain."""
NAME = re.compile(r"([a-z0-9]+)" + r"\.([0-9a-f]{16})" * 4 + r"\.([0-9]{1,16})")


class LogFile(NamedTuple):
    """A range of a chain's log. With those before it, it has all commits until `reached_at`."""

    chain: str
    start: int
    previous: str
    end: int
    digest: str
    reached_at: float

    @property
    def name(self) -> str:
        """Its name in the target."""
        start, end = f"{self.start:016x}.{self.previous}", f"{self.end:016x}.{self.digest}"
        return f"{self.chain}.{start}.{end}.{round(self.reached_at * 1000)}"


def parse_name(name: str) -> LogFile | None:
    """Return what a name says; None if it is not ours."""
    if (found := NAME.fullmatch(name)) is None:
        return None
    chain, start, previous, end, digest, milliseconds = found.groups()
    return LogFile(chain, int(start, 16), previous, int(end, 16), digest, int(milliseconds) / 1000)


def compute_digest(password: str, tail: bytes) -> str:
    """Return the digest of a log's last bytes. It has a key, since names are not encrypted."""
    return hmac.new(password.encode(), tail, hashlib.sha256).hexdigest()[: len(NO_DIGEST)]


def _open_cipher(password: str) -> AESGCM:
    return AESGCM(hmac.digest(b"swarm database log 1", password.encode(), hashlib.sha256))


def seal_file(file: LogFile, password: str, log: bytes, nonce: bytes) -> bytes:
    """Return the content of a file."""
    return nonce + _open_cipher(password).encrypt(nonce, zstd.compress(log, 1), file.name.encode())


def open_file(file: LogFile, password: str, content: bytes) -> bytes:
    """Return the log in a file, or raise `RuntimeFailedError`."""
    damaged = RuntimeFailedError(f"the file {file.name} of the log is missing or damaged")
    nonce, body, size = content[:NONCE_BYTES], content[NONCE_BYTES:], file.end - file.start
    try:
        packed = _open_cipher(password).decrypt(nonce, body, file.name.encode())
        log = zstd.ZstdDecompressor().decompress(packed, FILE_BYTES_MAX)
    except InvalidTag, ValueError, zstd.ZstdError:
        raise damaged from None
    if len(log) != size:
        raise damaged
    return log
