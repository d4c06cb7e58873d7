"""What is known about the condition of each backup, and what follows from damage. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from manager.backups.retention import find_last_good
from proto.monitoring.checks import some_of
from proto.objects import BackupEntry, BackupSet

_WHOLE, _SAMPLED, _UNVERIFIED, _DAMAGED = "whole", "sampled", "unverified", "damaged"


def find_verified_at(row: BackupSet, entry: BackupEntry) -> float:
    """Return when a verification last found no damage in a backup; 0 if that is not known."""
    if entry.damage or (row.verify_error and not row.is_repaired):
        return 0.0
    return entry.verified_at or (row.verified_at if row.verified_at >= entry.taken_at else 0.0)


def find_condition(row: BackupSet, entry: BackupEntry) -> str:
    """Return what the lists say about a backup."""
    if entry.damage:
        return _DAMAGED
    if not find_verified_at(row, entry):
        return _UNVERIFIED
    return _WHOLE if entry.read_at else _SAMPLED


def list_damaged(row: BackupSet) -> list[str]:
    """Return the IDs of the backups that are marked as damaged."""
    return [entry.id for entry in row.entries if entry.damage]


def mark_damage(row: BackupSet, damage: Mapping[str, str], now: float) -> BackupSet:
    """Mark the backups with these IDs as damaged, for these reasons, and no others."""
    entries = (
        replace(
            e, damage=damage[e.id], damaged_at=e.damaged_at or now, verified_at=0.0, read_at=0.0
        )
        if e.id in damage
        else replace(e, damage="", damaged_at=0.0)
        for e in row.entries
    )
    return replace(row, entries=tuple(entries))


def mark_verified(row: BackupSet, now: float, *, is_full: bool) -> BackupSet:
    """Note a verification in the backups without damage; only a full one makes them whole."""
    entries = (
        e if e.damage else replace(e, verified_at=now, read_at=now if is_full else e.read_at)
        for e in row.entries
    )
    return replace(row, entries=tuple(entries))


def forget_verifications(row: BackupSet) -> BackupSet:
    """Return a set whose backups are unverified, unless they are damaged."""
    entries = tuple(replace(entry, verified_at=0.0, read_at=0.0) for entry in row.entries)
    return replace(row, entries=entries, verified_at=0.0)


def remove_entry(row: BackupSet, entry_id: str) -> BackupSet:
    """Drop a backup. With the last damaged one goes the set's error."""
    row = replace(row, entries=tuple(entry for entry in row.entries if entry.id != entry_id))
    if row.is_repaired and not list_damaged(row):
        return replace(row, verify_error="", is_repaired=False)
    return row


def describe_entry(entry: BackupEntry) -> str:
    """Name a backup by its ID and time."""
    return f"{entry.id[:12]} of {rfc3339(int(entry.taken_at))}"


def describe_damage(row: BackupSet, damaged: Sequence[str]) -> str:
    """Say which of a set's backups are damaged."""
    if not damaged:
        return "all backups are whole"
    names = some_of([entry_id[:12] for entry_id in damaged])
    return f"damaged backups: {len(damaged)} of {len(row.entries)} ({names})"


def describe_skipped(row: BackupSet, entry: BackupEntry) -> str:
    """Say so if the backup that follows one is damaged; otherwise return ""."""
    later = row.entries[row.entries.index(entry) + 1 :]
    following = next((other for other in later if other.damage or not other.flaw), None)
    if following is None or not following.damage:
        return ""
    return (
        f"this is the content of {rfc3339(int(entry.taken_at))}, and the newer backup "
        f"{describe_entry(following)} is damaged"
    )


def advise_other_backup(
    row: BackupSet, entry: BackupEntry, options: str, *, is_restored: bool
) -> str:
    """Say how to go on after a backup could not be read; `options` repeat those of the restore."""
    when = "after swarm backup-target takeover, " if is_restored else ""
    advice = f"{when}swarm backup-target verify repairs what it can, and finds the whole backups"
    if (earlier := find_last_good(row.entries[: row.entries.index(entry)])) is None:
        return advice
    return (
        f"{advice}; to take that of {rfc3339(int(earlier.taken_at))} instead: swarm volume "
        f"restore --id {earlier.id[:12]} {options} {row.name}"
    )
