"""Writes what nodes have reported into a volume's row. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from manager.replication.observations import Observations
from manager.replication.operations import add_standby
from manager.replication.promotions import find_copy
from manager.store import View
from proto.objects import ReplicatedVolume, VolumeSnapshot
from proto.objects.replication import REMOVED, TAKEN, WANTED
from proto.system.storedtimes import has_elapsed
from proto.volumes.replication import snapshots
from proto.volumes.replication.leases import is_extension
from proto.volumes.replication.reports import CopyReport

UPDATE_SNAPSHOT_SECONDS_MAX = 30.0
"""How long an update waits for its snapshot."""
LOST_ROLLBACK_SECONDS = 3600.0
"""How long an alert says that the snapshot from before the last update is gone."""
ROW_SNAPSHOTS_MAX = 4 * snapshots.SNAPSHOTS_MAX
"""How many snapshots a row lists, whatever nodes report."""


def find_later_report(row: ReplicatedVolume, seen: Observations) -> CopyReport | None:
    """Return the report of a node with a later row than the leader's, whose state was restored."""
    reports = filter(None, (seen.find_report(row, key) for key in (*row.members, *row.former)))
    later = [report for report in reports if report.serial > row.serial or report.epoch > row.epoch]
    return max(later, key=lambda report: (report.epoch, report.serial), default=None)


def adopt_report(row: ReplicatedVolume, report: CopyReport) -> ReplicatedVolume:
    """Return a row that continues from a node's later one, with that one's owner."""
    members = row.members
    row = replace(row, serial=max(row.serial, report.serial), epoch=max(row.epoch, report.epoch))
    if report.owner and report.owner != row.owner and report.epoch == row.epoch:
        row = replace(row, owner=report.owner, start_from="", is_ready=False, origin=None)
    row = replace(row, standbys=(), former=() if members else row.former)
    for node_id in (node_id for node_id in members if node_id != row.owner):
        row = add_standby(row, node_id)
    return row


def record_reports(view: View, row: ReplicatedVolume, seen: Observations) -> ReplicatedVolume:
    """Return a row with what its nodes have done meanwhile."""
    owner = seen.find_owner_report(row)
    if owner is not None and owner.is_active and not row.is_ready and not row.is_revoked:
        is_converting = row.origin is not None and bool(row.origin.former_name)
        is_converted = owner.serial == row.serial and owner.is_settled and not row.is_closed
        if is_converted or not is_converting:
            row = replace(row, is_ready=True, origin=None)
    standbys = (
        replace(standby, is_complete=True, keeps_head=False)
        if find_copy(row, standby.node_id, seen)
        else standby
        for standby in row.standbys
        if standby.node_id in view.nodes
    )
    former = (
        node_id
        for node_id in row.former
        if node_id in view.nodes
        and not ((report := seen.find_report(row, node_id)) and report.is_deleted)
    )
    row = replace(row, standbys=tuple(standbys), former=tuple(former))
    return _end_extension(replace(row, snapshots=tuple(_follow_snapshots(row, seen))), seen)


def note_lost_rollback(
    before: ReplicatedVolume, row: ReplicatedVolume, now: float
) -> ReplicatedVolume:
    """Return a row that remembers for a while that its newest snapshot of an update is gone."""
    former, newest = _find_rollback_point(before), _find_rollback_point(row)
    if (
        former
        and newest != former
        and not any(s.id == former and s.state == TAKEN for s in row.snapshots)
    ):
        return row if row.is_removed else replace(row, rollback_lost_at=now)
    is_over = newest != former or has_elapsed(row.rollback_lost_at, LOST_ROLLBACK_SECONDS, now)
    return replace(row, rollback_lost_at=0.0) if is_over else row


def _find_rollback_point(row: ReplicatedVolume) -> str:
    taken = (s.id for s in reversed(row.snapshots) if s.state == TAKEN)
    return next((key for key in taken if snapshots.get_kind(key) == snapshots.UPDATE), "")


def _end_extension(row: ReplicatedVolume, seen: Observations) -> ReplicatedVolume:
    is_short = not is_extension(seen.get_promise(row).until - seen.now)
    # An extension is stored a moment before it is granted.
    is_over = bool(row.extension_seconds) and is_short
    seconds = seen.measure_condition(row.id, "short lease", holds=is_over)
    return replace(row, extension_seconds=0.0) if seconds > 1.0 else row


def _follow_snapshots(row: ReplicatedVolume, seen: Observations) -> Iterator[VolumeSnapshot]:
    reports = [seen.find_report(row, node_id) for node_id in row.members]
    held = {key for report in filter(None, reports) for key in report.snapshots}
    is_known = all(r is not None and r.is_settled and r.serial == row.serial for r in reports)
    owner = seen.find_owner_report(row, row.serial)
    wanted = {s.id for s in row.snapshots if s.state == WANTED and s.id not in held}
    waited = seen.measure_condition(row.id, "snapshot", holds=bool(wanted))
    for snapshot in row.snapshots:
        is_automatic = snapshots.get_kind(snapshot.id) == snapshots.UPDATE
        is_active = owner is not None and owner.is_active and owner.is_settled
        has_given_way = is_active and owner is not None and snapshot.id not in owner.snapshots
        if snapshot.id in wanted:
            is_late = is_automatic and waited > UPDATE_SNAPSHOT_SECONDS_MAX
            yield replace(snapshot, state=REMOVED) if is_late else snapshot
        elif snapshot.state == WANTED:
            yield replace(snapshot, state=TAKEN)
        elif snapshot.id in held or not is_known:
            yield replace(snapshot, state=REMOVED) if is_automatic and has_given_way else snapshot
    names = frozenset(snapshot.name for snapshot in row.snapshots)
    new = sorted(filter(snapshots.is_snapshot_id, held - {found.id for found in row.snapshots}))
    for snapshot_id in new[: max(0, ROW_SNAPSHOTS_MAX - len(row.snapshots))]:
        name = snapshots.name_snapshot(snapshot_id, names)
        names |= {name}
        yield VolumeSnapshot(snapshot_id, name, TAKEN)
