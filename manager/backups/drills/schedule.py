"""Decides when drills are due, and records their results. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from proto.objects import BackupSet
from proto.system.storedtimes import discard_future, has_elapsed
from proto.volumes.backuplabels import parse_schedule

_OFF = "off"
_RETRY_SECONDS = 86_400.0
"""A drill downloads a whole backup, so a failed one is repeated no more often."""


def choose_drill_schedule(view: View, wanted: str) -> str:
    """Return the schedule to store with a target that is being set; "" keeps the present one."""
    if not wanted:
        return target.drill_schedule if (target := get_target(view)) else ""
    if wanted.strip().lower() == _OFF:
        return ""
    parse_schedule(wanted).check()
    return " ".join(wanted.split())


def is_drilled(row: BackupSet) -> bool:
    """Tell whether a drill of the whole cluster includes a set, as a real restore would."""
    return bool(row.entries) and row.is_present and not row.is_awaited


def list_due_drills(view: View, now: float) -> list[BackupSet]:
    """Return the sets that the schedule of drills asks for."""
    target = get_target(view)
    if target is None or not target.drill_schedule:
        return []
    due_at = parse_schedule(target.drill_schedule).latest(now) or 0.0

    def is_due(row: BackupSet) -> bool:
        if row.drill_error and has_elapsed(row.drill_attempted_at, _RETRY_SECONDS, now):
            return True
        # A new schedule or volume waits for the next time, which the user has chosen to be quiet.
        begun = (discard_future(at, now) for at in (target.updated_at, row.created_at))
        return due_at > discard_future(max(row.drill_attempted_at, *begun), now)

    return [row for row in view.table(BackupSet) if is_drilled(row) and is_due(row)]


def record_drill(tx: Transaction, set_id: str, error: str | None) -> None:
    """Store the end of a drill; `error` is "" if it has passed, and None if it was cancelled."""
    if (row := tx.table(BackupSet).get(set_id)) is not None:
        kept = row.drill_error if error is None else error
        tx.update(replace(row, drill_attempted_at=tx.now, drill_error=kept))


def record_restore(tx: Transaction, set_id: str) -> None:
    """Note that a backup of a set was restored, by a drill or for a user."""
    row = tx.table(BackupSet).get(set_id)
    if row is not None:
        tx.update(replace(row, restored_at=tx.now))
