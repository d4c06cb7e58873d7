"""Makes a backup of the state due when access changes, so that a restore revives none. Pure.

A restore itself revokes all tokens and client certificates, so they do not count here.
"""

from __future__ import annotations

import hashlib

import msgspec

from manager.store import View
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
from proto.objects.backups import BACKUP, CLUSTER_SET_ID
from proto.system.storedtimes import has_elapsed

PAUSE_SECONDS = 10.0
"""The least time between two such backups, so that a script's changes share one."""
_TABLES = (AccessSettings, DomainAssignment, Grant, Group, IdentityProvider, Membership, Role)


def compute_access_digest(view: View) -> str:
    """Return a digest of who may do what; "" if that cannot be stored, or nobody is named."""
    # A sign-in changes an account's row too.
    accounts = sorted(
        (row.id, row.is_admin, row.is_disabled, row.password_hash, row.totp_secret)
        for row in view.accounts
    )
    others = [sorted((row.id, row.version) for row in view.table(kind)) for kind in _TABLES]
    removed = [node.id for node in view.cluster.removed_nodes] if view.cluster else []
    if view.feature_level < FEATURE_LEVEL or not (accounts or removed or any(others)):
        return ""
    return hashlib.sha256(msgspec.msgpack.encode((accounts, removed, others))).hexdigest()[:32]


def has_unsaved_access(view: View, row: BackupSet, now: float) -> bool:
    """Tell whether a set is the state's, and due for a change of access."""
    if row.id != CLUSTER_SET_ID:
        return False
    jobs = view.table(BackupJob).find("set_id", row.id)
    return (
        not row.error
        and has_elapsed(row.attempted_at, PAUSE_SECONDS, now)
        # One that is running may have read the state already; this is asked again after it.
        and not any(job.is_open and job.kind == BACKUP for job in jobs)
        and row.access_digest != compute_access_digest(view)
    )
