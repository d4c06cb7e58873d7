"""The names of the directories in the trash: `.trash-MILLISECONDS-REASON-ID-NAME`. Pure."""

from __future__ import annotations

import re

from proto.objects import RemovalReason
from proto.volumes.trash import TrashEntry
from worker.volume.store import PURGED, TRASHED

NAME_CHARACTERS_MAX = 160
"""How much of a volume's name fits into that of its directory."""
_PATTERN = re.compile(rf"\.[a-z]+-([0-9]+)-({'|'.join(RemovalReason)})-([A-Za-z0-9]+)-(.+)")


def format_directory(entry: TrashEntry) -> str:
    """Return the name of an entry's directory."""
    parts = (
        round(entry.removed_at * 1000),
        entry.reason,
        entry.id,
        entry.name[:NAME_CHARACTERS_MAX],
    )
    return (TRASHED if entry.is_kept else PURGED) + "-".join(map(str, parts))


def parse_directory(name: str) -> TrashEntry | None:
    """Return what a directory's name says; None if it is no entry."""
    if not name.startswith((TRASHED, PURGED)) or (found := _PATTERN.fullmatch(name)) is None:
        return None
    return TrashEntry(
        id=found[3],
        name=found[4],
        reason=RemovalReason(found[2]),
        removed_at=int(found[1]) / 1000,
        is_kept=name.startswith(TRASHED),
    )
