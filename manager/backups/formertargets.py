"""The targets that a cluster has left, and its return to one. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from manager.backups.damage import forget_verifications
from manager.backups.users import match_users
from manager.store import Transaction, View
from manager.store.backup_sets import get_keys, get_target
from proto.ids import NodeID
from proto.objects import BackupKeys, BackupSet
from proto.objects.backups import FormerTarget

_REMEMBERED_MAX = 20
_OWNER_CHARACTERS = 25


def list_former(view: View) -> tuple[FormerTarget, ...]:
    """Return the targets that the cluster remembers, the last one first."""
    keys = get_keys(view)
    return () if keys is None else keys.former


def remember_target(view: View, successor: BackupKeys) -> BackupKeys:
    """Return the keys of a new target, which remember the present one."""
    keys, target = get_keys(view), get_target(view)
    if keys is None:
        return successor
    left = FormerTarget(keys.key, keys.lineage, keys.owner, target.url if target else "")
    former = (other for other in (left, *keys.former) if other.key != successor.key)
    return replace(successor, former=tuple(former)[:_REMEMBERED_MAX])


def derive_owner(view: View, lineage: str) -> str:
    """Return the owner for the marker of a target to which the cluster returns.

    It is the same at each attempt, and differs between a cluster and its restored copy, which
    remember the same targets.
    """
    keys = get_keys(view)
    text = f"{keys.owner if keys else ''} {lineage}"
    return hashlib.sha256(text.encode()).hexdigest()[:_OWNER_CHARACTERS]


def adopt_records(tx: Transaction, records: Sequence[BackupSet], recipient: str) -> None:
    """Create the sets of a former target. The nodes then report which volumes still exist.

    Nothing is due before its next scheduled time: a new backup lets old ones expire, and any job
    would delay a user who only came for a restore.
    """
    for record in records:
        tx.create(
            replace(
                forget_verifications(match_users(tx, record)),
                version=0,
                record=record.record if record.recipient == recipient else "",
                recipient="",
                is_awaited=False,
                destination=NodeID(""),
                foreign=None,
                is_dirty=True,
                needs_prune=False,
                attempted_at=tx.now,
                verify_attempted_at=tx.now,
                failures=0,
                error="",
            )
        )
