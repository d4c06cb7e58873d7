"""Decides which volumes are backed up at one moment, and finds such backups again. Pure.

Volumes are *linked* if a task writes to both, also by way of other volumes. Linked ones with the
same schedule are *partners*: one is never backed up without an attempt at the others. Backups of
one moment have exactly the same `taken_at`, and nothing else records that they belong together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from manager.backups.retention import find_last_good
from manager.backups.sets import find_schedule, list_services, list_sets_on, read_policy
from manager.store import View
from manager.store.backup_sets import get_target
from manager.store.interruptions.successors import list_needed
from manager.store.volumes.replicated.rows import list_kept_names
from proto.errors import PreconditionError
from proto.ids import ServiceID
from proto.objects import BackupEntry, BackupSet, Node
from proto.volumes.backuplabels import PAUSE, STOP, parse_schedule

TOGETHER_MAX = 64
"""How many volumes are read at one moment."""


def list_together(view: View, row: BackupSet) -> list[BackupSet]:
    """Return the sets that a node can back up at one moment with this one, which is among them."""
    node = view.nodes.get(row.node_id)
    if node is None or find_schedule(view, row) is None:
        return [row]
    linked = _list_linked(
        view, row, list_sets_on(view, node.id), lambda other: bool(find_schedule(view, other))
    )
    start = linked.index(row) // TOGETHER_MAX * TOGETHER_MAX
    return linked[start : start + TOGETHER_MAX]


def has_same_schedule(view: View, row: BackupSet, other: BackupSet) -> bool:
    """Tell whether two sets are due at the same times, whether or not they are backed up now."""
    target = get_target(view)
    if target is None:
        return False
    first, second = (read_policy(r).schedule or target.schedule for r in (row, other))
    return parse_schedule(first) == parse_schedule(second)


def _list_linked(
    view: View,
    row: BackupSet,
    candidates: Iterable[BackupSet],
    accepts: Callable[[BackupSet], bool],
) -> list[BackupSet]:
    """Return a set and, of its collection, the accepted candidates linked with it, by name."""
    linked, pending = {row.id: row}, _find_writers(view, row)
    by_slot: dict[tuple[ServiceID, int], list[BackupSet]] = {}
    for other in candidates if pending else ():
        for user in other.users if other.collection == row.collection else ():
            by_slot.setdefault((user.service_id, user.slot), []).append(other)
    while pending:
        for other in by_slot.pop(slot := pending.pop(), ()):
            if other.id in linked or not accepts(other):
                continue
            if slot in (writers := _find_writers(view, other)):
                linked[other.id] = other
                pending |= writers
    return sorted(linked.values(), key=lambda other: (other.name, other.id))


def _find_writers(view: View, row: BackupSet) -> set[tuple[ServiceID, int]]:
    """Return the slots with several volumes that write to this one, if it is read at rest."""
    policy = read_policy(row)
    if policy.method not in {PAUSE, STOP} or policy.is_enabled is False:
        return set()
    paths = {
        (service.id, mount.target)
        for service in list_services(view, row)
        if len(list_kept_names(service.spec.task)) > 1
        for mount in service.spec.task.container.mounts
        if mount.may_keep_writes
    }
    return {(u.service_id, u.slot) for u in row.users if (u.service_id, u.target) in paths}


def _list_moments(row: BackupSet) -> set[float]:
    return {
        e.taken_at for e in row.entries if e.method in {PAUSE, STOP} and not (e.flaw or e.damage)
    }


def find_shared_backup(view: View, row: BackupSet) -> BackupEntry | None:
    """Return a set's last good backup of a moment that all its partners have; None without any.

    Partners may be on any node, since the restore of a cluster moves them one by one. One that
    has no moment in common with this set, such as a new volume, does not count.
    """
    moments = _list_moments(row)

    def accepts(other: BackupSet) -> bool:
        exists = other.is_awaited or (other.is_present and other.node_id in view.nodes)
        return exists and not moments.isdisjoint(_list_moments(other))

    linked = _list_linked(view, row, view.table(BackupSet), accepts)
    partners = [other for other in linked if has_same_schedule(view, row, other)]
    shared = moments.intersection(*map(_list_moments, partners)) if len(partners) > 1 else set()
    return find_last_good([entry for entry in row.entries if entry.taken_at in shared])


def choose_recovery_backup(view: View, row: BackupSet) -> BackupEntry:
    """Return the backup that the restore of a whole cluster takes, of a set that has some."""
    usable = [entry for entry in row.entries if not entry.damage] or row.entries
    last = find_last_good(usable) or usable[-1]
    return last if last.chain else find_shared_backup(view, row) or last


def list_recovery_warnings(view: View) -> list[str]:
    """Name the newer backups that a cluster's restore skips, and the moments that differ."""
    rows = sorted(view.table(BackupSet).find("is_awaited", True), key=lambda r: (r.name, r.id))
    chosen = {row.id: choose_recovery_backup(view, row) for row in rows if row.entries}
    warnings = []
    for row in (row for row in rows if row.id in chosen):
        if (last := find_last_good(row.entries)) is not None and last != chosen[row.id]:
            warnings.append(
                f"{row.title} has a newer backup, which its service's other volumes lack: to use "
                f"it anyway, afterwards run swarm volume restore --id {last.id[:12]} {row.name}"
            )
        linked = _list_linked(view, row, list_sets_on(view, row.node_id), lambda r: r.id in chosen)
        moments = {(chosen[other.id].taken_at, chosen[other.id].chain) for other in linked}
        if row is linked[0] and len(moments) > 1:
            warnings.append(
                f"volumes {_join_names(linked)} on {row.node_name} are used together, but their "
                "backups are from different moments"
            )
    return warnings


def refuse_mixed_restore(view: View, row: BackupSet) -> None:
    """Raise `PreconditionError` if tasks would start on a restored volume and newer others."""
    linked = _list_linked(view, row, list_sets_on(view, row.node_id), lambda r: r.is_present)
    others = [other for other in linked if other.id != row.id]
    writers = {service_id for service_id, _ in _find_writers(view, row)} if others else set()
    running = sorted(
        service.spec.name
        for service in list_services(view, row)
        if service.id in writers and list_needed(view, [service])
    )
    if running:
        names = " ".join(running)
        raise PreconditionError(
            f"volume {row.name} was not restored: its service would run on it and on the newer "
            f"{_join_names(others)}. Run swarm service stop {names}, restore each volume, and "
            "start it again; if the volumes are independent, add --force"
        )


def describe_others(view: View, row: BackupSet, entry: BackupEntry, name: str, node: Node) -> str:
    """Name the volumes that the restore of a backup to `name` on `node` leaves as they are.

    Only those of the set's collection are named. Returns "", or clauses that begin with "; ".
    """
    found = [
        (other, backup)
        for other in sorted(view.table(BackupSet), key=lambda other: (other.name, other.id))
        if other.id != row.id and other.collection == row.collection
        for backup in other.entries
        if backup.taken_at == entry.taken_at and backup.method in {PAUSE, STOP}
        if not (backup.flaw or backup.damage)
    ]
    text, others, is_copy = "", [other for other, _ in found], name != row.name
    if found:
        commands = " && ".join(
            f"swarm volume restore --id {backup.id[:12]}"
            + (f" --node {node.name}" if other.node_id != node.id else "")
            + (f" --to {name}-{other.name}" if is_copy else "")
            + f" {other.name}"
            for other, backup in found
        )
        text = (
            f"; it was backed up together with {_join_names(others)}, which this restore has not "
            f"changed (for the same moment: {commands})"
        )
        if not is_copy:
            text += "; keep their services stopped from the first restore to the last"
    linked = _list_linked(view, row, list_sets_on(view, row.node_id), lambda r: r.is_present)
    named = {other.name for other in (row, *others)}
    if lacking := [r for r in linked if r.name not in named]:
        text += f"; it is used with {_join_names(lacking)}, of which no backup has this moment"
        if (shared := find_shared_backup(view, row)) is not None and shared != entry:
            text += f" (the last backup with a shared moment is {shared.id[:12]})"
    return text


def _join_names(rows: Sequence[BackupSet]) -> str:
    return ", ".join(row.name for row in rows)
