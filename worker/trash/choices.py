"""Chooses the entries that give way. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.access.collections import is_within
from proto.volumes.trash import TrashEntry

ENTRIES_MAX = 5000
"""How many removed volumes a node keeps."""
REMEMBERED_MAX = 1000
"""How many removals it remembers without their data."""


def choose_for_request(
    entries: Iterable[TrashEntry], missing_bytes: int, collection: str
) -> list[TrashEntry]:
    """Return the measured entries that make a collection's request fit; none if all would not."""
    chosen: list[TrashEntry] = []
    for entry in sorted(
        entries, key=lambda entry: (not is_within(entry.collection, collection), entry.removed_at)
    ):
        if missing_bytes > 0:
            chosen.append(entry)
            missing_bytes -= entry.size_bytes
    return chosen if missing_bytes <= 0 else []


def choose_surplus(entries: Iterable[TrashEntry], count_max: int) -> list[TrashEntry]:
    """Return those beyond a limit. Anonymous ones go first: each restart of a task adds one."""
    ranked = sorted(entries, key=lambda entry: (not entry.is_anonymous, entry.removed_at))
    return ranked[: max(len(ranked) - count_max, 0)]
