"""The key that encrypts a manager's TLS key. It is stored in the key ring, and is changed here.

The unlock key does not encrypt the TLS key itself, so that a change of the unlock key replaces a
single file. During a change of this key the ring has two keys, one of which opens the TLS key's
file:

    ring: next = new   ->   file: sealed by new   ->   ring: key = new   ->   ring: next forgotten

An interrupted change is completed before the next one creates a key, which could otherwise
overwrite the only key that fits. All functions here block.

Before autolock is turned on, this key and so the TLS key could be read on the disk. So this key is
changed then, and the certificate is renewed with a new TLS key. Until both are done, the ring notes
that its secret was exposed, and then which certificate must be replaced.
"""

from __future__ import annotations

import hashlib
from pathlib import Path

from disk.files import Files
from pki.credentials import NodeCredentials
from proto.errors import CorruptError, NotFoundError
from raft.keys import Kek, KeyRing

TLS_KEY = "tls"
NEXT_TLS_KEY = "tls.next"
EXPOSED_CERTIFICATE = "tls.exposed"


def tls_key(keys: KeyRing) -> Kek:
    """Return the key, which must exist."""
    return Kek(keys.unseal(TLS_KEY))


def open_credentials(keys: KeyRing, directory: Path, files: Files | None = None) -> NodeCredentials:
    """Open a manager's certificate; encrypt its private key if it is in the clear.

    Raises:
        CorruptError: the ring lacks the key, or the files are damaged.
        InvalidError: neither key fits.
    """
    present = _secret(keys, TLS_KEY)
    if present is None:
        raise CorruptError(
            str(directory), 0, "the key that encrypts the TLS key is not in the key ring"
        )
    following = _secret(keys, NEXT_TLS_KEY)
    credentials = NodeCredentials.open(
        directory,
        Kek(present),
        other_kek=Kek(following) if following is not None else None,
        files=files,
    )
    if not credentials.is_sealed:
        credentials.seal(Kek(present))  # the node became a manager just before it ended
    return credentials


def change_tls_key(keys: KeyRing, credentials: NodeCredentials, new: bytes) -> None:
    """Encrypt the TLS key with a new key, in steps of which any may be the last before a crash."""
    unfinished = _secret(keys, NEXT_TLS_KEY)
    if unfinished is not None and credentials.is_sealed_by(Kek(unfinished)):
        keys.seal(TLS_KEY, unfinished)
    keys.seal(NEXT_TLS_KEY, new)
    credentials.seal(Kek(new))
    keys.seal(TLS_KEY, new)
    keys.forget(NEXT_TLS_KEY)


def replace_exposed(keys: KeyRing, credentials: NodeCredentials, new: bytes) -> bool:
    """Change the key if it was exposed; tell whether the certificate must be renewed, too.

    After an interruption, the next call continues. Once everything is done, a call has no effect.
    """
    certificate = hashlib.sha256(credentials.source().certificate_pem).digest()
    if keys.is_exposed(TLS_KEY):
        keys.seal(EXPOSED_CERTIFICATE, certificate)
        change_tls_key(keys, credentials, new)
    exposed = _secret(keys, EXPOSED_CERTIFICATE)
    if exposed is not None and exposed != certificate:
        keys.forget(EXPOSED_CERTIFICATE)
        exposed = None
    return exposed is not None


def _secret(keys: KeyRing, name: str) -> bytes | None:
    try:
        return keys.unseal(name)
    except NotFoundError:
        return None
