"""Finds the backups of volumes whose records are lost, by the passwords in the cluster's state."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import msgspec
from msgspec.structs import replace

from manager.backups.damage import describe_entry
from manager.controllers.backups.queries import read_json
from manager.controllers.backups.recovery import open_reader
from manager.controllers.backups.target import REPOSITORIES, Storage
from manager.store import View
from proto.errors import RuntimeFailedError
from proto.objects import BackupEntry, BackupSet
from proto.volumes.backuplabels import DUMP, KEPT_MAX, LIVE
from worker.backups.restic import DUMP_NAME, Restic

_FLAW = "its record was lost, so it may be an attempt that did not count"


class _Snapshot(msgspec.Struct):
    id: str
    time: datetime
    paths: list[str]


async def _list_unknown(restic: Restic, row: BackupSet) -> list[BackupEntry]:
    known = {entry.id for entry in row.entries}.union(row.foreign or ())
    entries = (
        BackupEntry(s.id, s.time.timestamp(), DUMP if is_dump else LIVE, flaw=_FLAW)
        for s in await read_json(restic, list[_Snapshot], "snapshots", "--json")
        if s.id not in known
        for is_dump in [s.paths == [f"/{DUMP_NAME}"]]
    )
    return sorted(entries, key=lambda entry: entry.taken_at)[-KEPT_MAX:]


async def find_unrecorded(
    storage: Storage, state_dir: Path, state: View, records: Sequence[BackupSet]
) -> tuple[list[BackupSet], list[str]]:
    """Return substitutes for the records of the sets that still have snapshots, and warnings."""
    recorded, found, warnings = {record.id for record in records}, [], []
    for row in (row for row in state.table(BackupSet) if row.id not in recorded):
        present = await storage.list_files(f"{REPOSITORIES}/{row.directory}/snapshots")
        if not present:
            continue
        entries = [entry for entry in row.entries if entry.id in present]
        warning = f"{row.title} has no record, so its backups are those that the state knows"
        try:
            if unknown := await _list_unknown(open_reader(storage, state_dir, row), row):
                entries += unknown
                warning += f"; the later snapshot {describe_entry(unknown[-1])} may be inconsistent"
        except RuntimeFailedError as error:
            await storage.check_readable(row.directory)
            warning += f"; later ones cannot be listed: {error.message}"
        found.append(replace(row, entries=tuple(entries)))
        warnings.append(warning)
    return found, warnings
