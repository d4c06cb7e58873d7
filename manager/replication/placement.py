"""Chooses the first owner of a volume, and keeps the number of its standbys. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.replication import fitness
from manager.replication.groups import Group, choose_node
from manager.replication.observations import Observations
from manager.replication.operations import add_standby, drop_standby
from manager.replication.promotions import list_candidates
from manager.store import View
from manager.store.volumes.candidates import find_hidden_volume
from manager.store.volumes.replicated.rows import is_up
from proto.ids import NodeID
from proto.objects import BackupSet, ReplicatedVolume, VolumeOrigin, VolumeStandby
from proto.objects.replication import NO_NODE
from proto.volumes.replication.reports import NAME_TAKEN

ABSENT_SECONDS_MAX = 60.0
"""How long a standby may be down or fail before another is added."""


def is_awaited(view: View, row: ReplicatedVolume) -> bool:
    """Tell whether a volume without any copy waits for the restore of its backup."""
    awaited = view.table(BackupSet).find("is_awaited", True)
    return any(found.name == row.name for found in awaited)


def place_owner(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> ReplicatedVolume:
    """Give an empty volume an owner, or another one as long as no task can have used it."""
    if row.origin != VolumeOrigin() or is_awaited(view, row):
        return row
    if row.owner:
        report = seen.find_owner_report(row)
        error = "" if report is None else report.error
        # Where a local volume has the name, an empty one elsewhere would hide its data.
        if error == NAME_TAKEN or (not error and is_up(view, row.owner)):
            return row
        seen.note_refusal(row, row.owner, error or "it is down")
        row = replace(row, owner=NO_NODE, former=(*row.former, row.owner), epoch=row.epoch + 1)
    others = (other.owner for other in group.read_rows(view) if other.id != row.id)
    bound = group.find_anchor(view) or next(filter(None, others), NO_NODE)
    bound = _find_left_copy(view, row, group) or bound
    if (local := find_hidden_volume(view, row)) is not None:
        bound = local.node_id
    if not bound:
        return replace(row, owner=choose_node(view, group, seen, [row]))
    is_free = is_up(view, bound) and bound not in row.former and not seen.is_refused(row, bound)
    return replace(row, owner=bound) if is_free else row


def _find_left_copy(view: View, row: ReplicatedVolume, group: Group) -> NodeID:
    """Return a node whose copy from a former cluster an empty volume would hide; "" if none."""
    nodes = (node for node in view.nodes if row.name in node.description.left_copies)
    suited = (node.id for node in nodes if group.is_suited(view, node))
    return min(suited, key=lambda key: (not is_up(view, key), key), default=NO_NODE)


def place_standbys(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> ReplicatedVolume:
    """Add and drop standbys of a volume whose owner works. None goes before another is complete."""
    for standby in row.standbys:
        row = _follow_standby(view, row, standby, seen)
    good = [s for s in row.standbys if _is_good(view, row, s, group, seen)]
    wanted = row.settings.copies - 1
    if len(good) < wanted:
        node_id = choose_node(view, group, seen, [row])
        return add_standby(row, node_id) if node_id else row
    common = _list_common(view, row, group, seen)
    if wanted and all(standby.node_id not in common for standby in good):
        for node_id in (key for key in common if key not in (*row.members, *row.former)):
            if not seen.is_refused(row, node_id):
                return add_standby(row, node_id)
    obstacles = fitness.find_obstacles(view, row, group, seen)
    unfit = {s.node_id for s in good if s.node_id in obstacles and obstacles[s.node_id].is_lasting}
    if len(good) - len(unfit) < wanted:
        among = fitness.list_replacements(view, row, group, seen)
        if node_id := choose_node(view, group, seen, [row], among):
            return add_standby(row, node_id)
    fit = {standby.node_id for standby in good} - unfit
    if wanted and unfit and fit and not _can_take_over(view, group, fit - obstacles.keys(), seen):
        return row
    return _drop_surplus(view, row, good, common, seen, unfit=unfit)


def _can_take_over(view: View, group: Group, nodes: set[NodeID], seen: Observations) -> bool:
    """Tell whether one of some nodes could be promoted, with all volumes that have standbys."""
    rows = [row for row in group.read_rows(view) if row.settings.copies > 1]
    return any(found.node_id in nodes for found in list_candidates(view, rows, seen, {}))


def _drop_surplus(
    view: View,
    row: ReplicatedVolume,
    good: list[VolumeStandby],
    common: list[NodeID],
    seen: Observations,
    *,
    unfit: set[NodeID],
) -> ReplicatedVolume:
    wanted = row.settings.copies - 1
    present = (standby.node_id for standby in good if is_up(view, standby.node_id))
    if len(good) > wanted and not all(_is_known(row, key, seen) for key in present):
        return row  # Otherwise the standby that reports last would be the one to stay.
    good.sort(
        key=lambda standby: (
            standby.node_id in unfit,
            standby.node_id not in common,
            not _is_irreplaceable(row, standby.node_id, seen),
            not standby.is_complete,
            standby.since,
        )
    )
    kept = good[:wanted]
    if not all(standby.is_complete and is_up(view, standby.node_id) for standby in kept):
        return row
    for standby in (standby for standby in row.standbys if standby not in kept):
        if not _is_irreplaceable(row, standby.node_id, seen):
            row = drop_standby(row, standby.node_id)
        elif not is_up(view, standby.node_id):
            lost = (replace(s, is_lost=True) if s == standby else s for s in row.standbys)
            row = replace(row, standbys=tuple(lost))
    return row


def _list_common(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> list[NodeID]:
    """Return where a volume needs a copy, since a promotion takes one node with its whole group.

    The volume with the fewest copies leads, and the others follow its standbys.
    """
    copied = (other for other in group.read_rows(view) if other.settings.copies > 1)
    first = min(copied, key=lambda other: other.settings.copies, default=row)
    if first.id == row.id:
        return []
    return [
        s.node_id for s in first.standbys if s.is_complete and _is_good(view, first, s, group, seen)
    ]


def _follow_standby(
    view: View, row: ReplicatedVolume, standby: VolumeStandby, seen: Observations
) -> ReplicatedVolume:
    node_id = standby.node_id
    report = seen.find_report(row, node_id, standby.since)
    if report is None or not is_up(view, node_id):
        return row
    if standby.is_lost:
        return add_standby(row, node_id, standby.succeeded_at)
    if report.error and not (standby.is_complete or standby.succeeded_at or standby.keeps_head):
        seen.note_refusal(row, node_id, report.error)
        return drop_standby(row, node_id)
    return row


def _is_good(
    view: View, row: ReplicatedVolume, standby: VolumeStandby, group: Group, seen: Observations
) -> bool:
    """Tell whether a standby counts as one of the copies, now or soon."""
    node, owner = view.nodes.get(standby.node_id), seen.find_owner_report(row)
    link = None if owner is None else owner.links.get(standby.node_id)
    is_absent = not is_up(view, standby.node_id) or (link is not None and bool(link.error))
    is_expected = node is not None and node.reboot is not None  # Its run has a deadline.
    seconds = seen.measure_condition(row.id, standby.node_id, holds=is_absent and not is_expected)
    is_present = not standby.is_lost and seconds <= ABSENT_SECONDS_MAX
    return is_present and node is not None and group.is_suited(view, node)


def _is_irreplaceable(row: ReplicatedVolume, node_id: NodeID, seen: Observations) -> bool:
    """Tell whether a standby may have snapshots that the owner lacks, such as unsent writes."""
    report, owner = seen.find_report(row, node_id, row.serial), seen.find_owner_report(row)
    if report is None or owner is None or not report.is_settled:
        return True
    return not set(report.snapshots) <= set(owner.snapshots)


def _is_known(row: ReplicatedVolume, node_id: NodeID, seen: Observations) -> bool:
    report = seen.find_report(row, node_id, row.serial)
    return report is not None and report.is_settled
