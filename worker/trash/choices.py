"""Chooses the entries that give way. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.access.collections import ROOT, is_within
from proto.volumes.trash import TrashEntry

ENTRIES_MAX = 5000
"""How many removed volumes a node keeps."""
REMEMBERED_MAX = 1000
"""How many removals it remembers without their data."""


def choose_for_room(
    entries: Iterable[TrashEntry], missing_bytes: int, collection: str = ROOT
) -> list[TrashEntry]:
    """Return the measured entries that free so much; none if all would not.

    Those of `collection` go first, and then the oldest. One that is not needed after all stays.
    """
    chosen: list[TrashEntry] = []
    for entry in sorted(
        entries, key=lambda entry: (not is_within(entry.collection, collection), entry.removed_at)
    ):
        if missing_bytes > 0:
            chosen.append(entry)
            missing_bytes -= entry.size_bytes
    if missing_bytes > 0:
        return []
    needed = []
    for entry in reversed(chosen):
        if missing_bytes + entry.size_bytes <= 0:
            missing_bytes += entry.size_bytes
        else:
            needed.append(entry)
    return needed[::-1]


def choose_surplus(entries: Iterable[TrashEntry], count_max: int) -> list[TrashEntry]:
    """Return those beyond a limit. Anonymous ones go first: each restart of a task adds one."""
    ranked = sorted(entries, key=lambda entry: (not entry.is_anonymous, entry.removed_at))
    return ranked[: max(len(ranked) - count_max, 0)]
