"""The cluster's state as the encrypted body of a backup, and its way into a new store.

The body is a nonce and one AES-256-GCM message: a `_BackupBody`. Its key is drawn by the client for
this one backup. So the state never leaves a manager in the clear, and no manager learns the
passphrase or the private key that protects the file (`cli/files/backupfile.py`).
"""

from __future__ import annotations

import asyncio

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from manager.store.snapshot import Restorer, snapshot_chunks
from manager.store.store import Store
from manager.store.tables import View
from manager.store.transaction import Transaction
from pki.identity import Credentials
from proto.errors import CorruptError, InvalidError, ResourceExhaustedError
from proto.levels import FEATURE_LEVEL
from proto.objects import Cluster, Node
from proto.volumes.backups import BACKUP_BYTES_MAX, NONCE_BYTES
from proto.world import SecureRandom

VERSION_GAP = 1_000_000_000
"""How far the versions of a restored cluster begin after that of its backup.

The lost cluster went on after the backup, and workers still have specs of that time under their
versions. No other spec may get such a number.
"""

_PURPOSE = b"swarm backup body 1"


class Backup(msgspec.Struct, frozen=True):
    """A cluster's state as it was at `taken_at`, in seconds since the epoch.

    `credentials` are those of the manager that took it. They are saved only if the cluster has an
    external authority, which would sign nothing for a new manager that it cannot recognise.
    """

    taken_at: float
    view: View
    credentials: Credentials | None = None


class _BackupBody(msgspec.Struct, frozen=True, array_like=True):
    """A `Backup` with its state as the chunks of a snapshot. Fields are only ever appended."""

    taken_at: float
    chunks: list[bytes]
    credentials: Credentials | None = None


async def seal_backup(backup: Backup, key: bytes, rng: SecureRandom) -> bytes:
    """Encode and encrypt a state. A view never changes, so writes go on meanwhile.

    Raises:
        ResourceExhaustedError: the state is too large.
    """
    chunks = [chunk async for chunk in snapshot_chunks(backup.view)]
    credentials = backup.credentials if backup.view.require_cluster().spec.external_cas else None
    plain = msgspec.msgpack.encode(_BackupBody(backup.taken_at, chunks, credentials))
    if len(plain) > BACKUP_BYTES_MAX - 1024:
        raise ResourceExhaustedError(
            f"the state exceeds the backup limit of {BACKUP_BYTES_MAX >> 20} MiB: remove unused "
            "configs and secrets, or lower swarm update --task-history-limit"
        )
    nonce = rng.randbytes(NONCE_BYTES)
    return nonce + await asyncio.to_thread(AESGCM(key).encrypt, nonce, plain, _PURPOSE)


def open_backup(body: bytes | bytearray, key: bytes) -> Backup:
    """Decrypt and decode what `seal_backup` returned, and convert an old state; blocks.

    Raises:
        InvalidError: the body is damaged or incomplete.
        PreconditionError: a newer version of swarmd has made it.
    """
    restorer, data = Restorer(), memoryview(body)
    try:
        plain = AESGCM(key).decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], _PURPOSE)
        saved = msgspec.msgpack.decode(plain, type=_BackupBody)
        restorer.load_snapshot(saved.chunks)
    except (InvalidTag, ValueError, CorruptError) as error:
        raise InvalidError("the backup is corrupt or incomplete: use another copy") from error
    view = restorer.to_view()
    if len(view.clusters) != 1:
        raise InvalidError("the backup contains no cluster: use another backup")
    if view.feature_level < FEATURE_LEVEL:
        from manager.store.migrations.table import convert_state  # noqa: PLC0415 -- only then

        tx = Transaction(view, saved.taken_at)
        convert_state(tx, FEATURE_LEVEL)
        view = tx.to_view()
    return Backup(saved.taken_at, view, saved.credentials)


async def load_state(store: Store, cluster: Cluster, manager: Node, view: View) -> None:
    """Fill an empty store with `cluster` and all other objects of a view, with their versions.

    They go through the log, like any change, so that managers who join later get them. As in a new
    cluster, the first entry has the row of `manager`: no state may lack that of a member.
    """

    def begin(tx: Transaction) -> None:
        tx.begin_at(view.version + VERSION_GAP, cluster)
        tx.create(manager)

    await store.update(begin)
    rows = (row for table in view.tables if table is not view.clusters for row in table)
    await store.batch(rows, Transaction.restore)
