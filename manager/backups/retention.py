"""Decides which backups are kept, and which one a restore takes. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from proto.objects import BackupEntry
from proto.system.storedtimes import find_jump, is_future
from proto.volumes.backuplabels import KEPT_MAX, Retention

_DAMAGED_SECONDS_MAX = 30 * 86_400.0
"""How long a damaged backup is kept at most; restic frees no space while there is one."""
_PERIOD_FORMATS = {
    "hourly": "%Y-%m-%d %H",
    "daily": "%Y-%m-%d",
    "weekly": "%G-%V",
    "monthly": "%Y-%m",
    "yearly": "%Y",
}


def apply_retention(
    entries: Sequence[BackupEntry],
    retention: Retention,
    now: float,
    shared: BackupEntry | None = None,
) -> tuple[BackupEntry, ...]:
    """Return the entries to keep, oldest first as they are given.

    Only periods that have a backup count, so the last good one always stays. Flawed ones are
    counted apart, and of those before the last good one only the recent ones stay. `shared`, the
    last backup of a moment that the volume's partners have too, also stays.

    Entries from the future stay, and displace none. Nor do those after a recent jump of the clock
    displace earlier ones. Damaged ones displace none, and stay for a while as if they were whole.
    """
    kept = set(_select_by_time([e for e in entries if not e.damage], retention, now, shared))
    for entry in _select_by_time(entries, retention, now, shared):
        if entry.damage and now - entry.damaged_at < _DAMAGED_SECONDS_MAX:
            kept.add(entry)
    return tuple(entry for entry in entries if entry in kept)


def reapply_retention(
    entries: Sequence[BackupEntry],
    retention: Retention,
    now: float,
    shared: BackupEntry | None = None,
) -> tuple[BackupEntry, ...]:
    """Return what the last backup would have kept by these rules; none expires by age since."""
    if not entries:
        return ()
    return apply_retention(entries, retention, min(now, entries[-1].taken_at), shared)


def _select_by_time(
    entries: Sequence[BackupEntry], retention: Retention, now: float, shared: BackupEntry | None
) -> tuple[BackupEntry, ...]:
    past = [entry for entry in entries if not is_future(entry.taken_at, now)]
    kept = set(_select_entries(past, retention, now, shared))
    good = [entry for entry in past if not entry.flaw]
    if good and (jump := find_jump([entry.taken_at for entry in good], good[-1].taken_at)):
        earlier = _select_entries(good[:jump], retention, good[jump - 1].taken_at, None)
        kept.update(earlier, [good[jump]])
    if good and find_jump([good[-1].taken_at, now], now):  # Only flawed ones have followed it.
        kept.update(_select_entries(good, retention, good[-1].taken_at, None))
    return tuple(entry for entry in entries if entry in kept or is_future(entry.taken_at, now))


def _select_entries(
    entries: Sequence[BackupEntry], retention: Retention, now: float, shared: BackupEntry | None
) -> tuple[BackupEntry, ...]:
    good = [entry for entry in entries if not entry.flaw]
    last_good = entries.index(good[-1]) if good else -1
    flawed = [entry for entry in entries[last_good + 1 :] if entry.flaw]
    kept, wanted = _choose_by_period(good, retention), _choose_by_period(flawed, retention)
    kept.update(entry.id for entry in (*entries[-1:], shared) if entry is not None)
    for entry in (*reversed(good), *reversed(entries)):
        is_recent = now - entry.taken_at < retention.within_seconds
        if len(kept) < KEPT_MAX and (is_recent or entry.id in wanted):
            kept.add(entry.id)
    return tuple(entry for entry in entries if entry.id in kept)


def _choose_by_period(entries: Sequence[BackupEntry], retention: Retention) -> set[str]:
    kept = {entry.id for entry in entries[-1:]}
    for period, count in retention.counts.items():
        newest: dict[str, str] = {}
        for entry in reversed(entries):
            taken = datetime.fromtimestamp(entry.taken_at, UTC)
            key = entry.id if period == "last" else taken.strftime(_PERIOD_FORMATS[period])
            if len(newest) < count:
                newest.setdefault(key, entry.id)
        kept.update(newest.values())
    return kept


def find_last_good(entries: Sequence[BackupEntry], before: float = 0.0) -> BackupEntry | None:
    """Return the last good backup; with `before`, the last until then."""
    found = (e for e in reversed(entries) if not e.flaw and (not before or e.taken_at <= before))
    return next((entry for entry in found if not entry.damage), None)
