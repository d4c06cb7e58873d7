"""Chooses a drill's backups from the records in the target, as a real restore would. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.backups.moments import choose_recovery_backup
from manager.store import View
from manager.store.backup_sets import is_read_only
from proto.errors import RuntimeFailedError
from proto.objects import BackupEntry, BackupSet


class Source(NamedTuple):
    """A backup, and its set with the directory, password and entries of its record."""

    row: BackupSet
    entry: BackupEntry


def choose_source(view: View, row: BackupSet, records: Sequence[BackupSet]) -> Source:
    """Return the backup of a set that a disaster would bring back.

    Raises:
        RuntimeFailedError: the target does not know the backups that the cluster lists.
    """
    if not row.entries:
        raise RuntimeFailedError("its backups were deleted")
    record = next((record for record in records if record.id == row.id), None)
    listed = {entry.id for entry in record.entries} if record else set()
    # The original of a restored cluster goes on making and deleting backups.
    is_current = row.entries[-1].id in listed or (bool(listed) and is_read_only(view))
    if record is None or not is_current:
        raise RuntimeFailedError(
            f"no readable record in the target lists the last backup of {row.title}: run swarm "
            "backup-target verify, which writes it again"
        )
    row = replace(row, directory=record.directory, password=record.password, entries=record.entries)
    return Source(row, choose_recovery_backup(view, row))
