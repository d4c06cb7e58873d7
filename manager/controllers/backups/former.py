"""Recognises a target that this cluster has left, by the keys that it remembers or is given."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from manager.backups import settings
from manager.backups.formertargets import derive_owner, list_former
from manager.backups.states import rank_states
from manager.controllers.backups.recovery import fetch_records, open_records
from manager.controllers.backups.statereader import load_first_state
from manager.controllers.backups.target import RECORDS, Storage
from manager.store import View
from proto.errors import ConflictError, InvalidError
from proto.ids import new_id
from proto.objects import BackupKeys, BackupSet
from proto.objects.backups import CLUSTER_SET_ID
from proto.volumes.backups import BACKUP_KEY_BYTES
from proto.world import get_world

_TAKEN_OVER = (
    "a cluster that was restored from this target has taken it over: choose another path, or read "
    "it with swarm restore --from --trial on a machine that is in no cluster"
)


class Return(NamedTuple):
    """The keys with which the cluster goes on in a former target, and the sets that are there."""

    keys: BackupKeys
    records: Sequence[BackupSet]


def parse_key(text: str) -> bytes:
    """Return the key of a target's records, which a client has decrypted; nothing for ""."""
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b"?"
    if len(key) not in {0, BACKUP_KEY_BYTES}:
        raise InvalidError(f"the key must be {BACKUP_KEY_BYTES} bytes, in hexadecimal")
    return key


async def recognise_former(
    storage: Storage, view: View, marker: settings.Marker | None, given_key: bytes
) -> Return | None:
    """Read a target that has backups and is not the present one; None unless it was this cluster's.

    Raises:
        ConflictError: another cluster writes there now.
    """
    known = [f for f in list_former(view) if marker is None or f.lineage == marker.lineage]
    if not (known or given_key) or not await storage.list_files(RECORDS):
        return None
    with tempfile.TemporaryDirectory() as directory:
        files = await fetch_records(storage, Path(directory))
        for former in () if given_key else known:
            if records := open_records(files, former.key)[0]:
                owners = former.owner, derive_owner(view, former.lineage)
                if marker.owner not in owners if marker else settings.has_other_writer(view, files):
                    raise ConflictError(f"{_TAKEN_OVER}; if this cluster has, add --identity")
                return _build_return(view, former.key, former.lineage, records)
        records = open_records(files, given_key)[0] if given_key else []
        if not await _is_own(storage, Path(directory), view, records, given_key):
            return None
    if settings.has_other_writer(view, files):
        raise ConflictError(_TAKEN_OVER)
    lineage = marker.lineage if marker else new_id(get_world().rng)
    return _build_return(view, given_key, lineage, records)


def _build_return(view: View, key: bytes, lineage: str, records: Sequence[BackupSet]) -> Return:
    return Return(BackupKeys(key=key, lineage=lineage, owner=derive_owner(view, lineage)), records)


async def _is_own(
    storage: Storage, directory: Path, view: View, records: Sequence[BackupSet], key: bytes
) -> bool:
    """Tell whether this cluster wrote some records: one private key may serve several clusters."""
    if any(row.node_id in view.nodes for row in records):
        return True
    for row in records:
        if row.id == CLUSTER_SET_ID and row.entries:
            entries = rank_states(row, needs_images=False)
            _, backup, _ = await load_first_state(storage, directory, row, entries, key)
            return [c.id for c in backup.view.clusters] == [c.id for c in view.clusters]
    return False
