"""Makes a backup of the state due when access changes, so that a restore revives none. Pure.

A restore itself revokes all tokens and client certificates, so they do not count here.
"""

from __future__ import annotations

import hashlib

import msgspec
from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.backup_sets import is_read_only
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    AccessSettings,
    BackupJob,
    BackupSet,
    DomainAssignment,
    Grant,
    Group,
    IdentityProvider,
    Membership,
    Role,
)
from proto.objects.backups import CLUSTER_SET_ID
from proto.system.storedtimes import has_elapsed

PAUSE_SECONDS = 10.0
"""The least time between two such backups, so that a script's changes share one."""
_TABLES = (AccessSettings, DomainAssignment, Grant, Group, IdentityProvider, Membership, Role)


def compute_access_digest(view: View) -> str:
    """Return a digest of who may do what; "" without accounts and removed nodes."""
    # A sign-in changes an account's row too.
    accounts = sorted(
        (row.id, row.is_admin, row.is_disabled, row.password_hash, row.totp_secret)
        for row in view.accounts
    )
    others = [sorted((row.id, row.version) for row in view.table(kind)) for kind in _TABLES]
    removed = [node.id for node in view.cluster.removed_nodes] if view.cluster else []
    if not (accounts or removed or any(others)):
        return ""
    return hashlib.sha256(msgspec.msgpack.encode((accounts, removed, others))).hexdigest()[:32]


def has_unsaved_access(view: View, now: float) -> bool:
    """Tell whether access has changed since the last backup of the state was made due."""
    row = view.table(BackupSet).get(CLUSTER_SET_ID)
    if row is None or view.feature_level < FEATURE_LEVEL or is_read_only(view):
        return False
    # A backup that is running may have read the state already.
    is_busy = any(job.is_open for job in view.table(BackupJob).find("set_id", row.id))
    if is_busy or not has_elapsed(row.attempted_at, PAUSE_SECONDS, now):
        return False
    return row.access_digest != compute_access_digest(view)


def mark_state_due(tx: Transaction) -> None:
    """Let the next backup of the state begin now. If it fails, it is retried like any other."""
    if has_unsaved_access(tx, tx.now):
        row = tx.table(BackupSet).get(CLUSTER_SET_ID)
        assert row is not None
        tx.update(replace(row, access_digest=compute_access_digest(tx), attempted_at=0.0))
