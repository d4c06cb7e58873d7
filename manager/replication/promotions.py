"""Makes a standby the owner of volumes whose owner has failed. Pure.

The rows are revoked first. A standby that has stored them takes no more snapshots and grants no
more leases, and neither does the leader, so its report gives the final loss and the time to wait.

Invariant: a standby becomes the owner only after its promise and the leader's have ended, and only
if no more than the allowed time lies between its last confirmation and that end.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.replication import moves, operations
from manager.replication.groups import Group, find_group, name_node
from manager.replication.observations import Observations
from manager.store import Transaction, View
from manager.store.database_changes import reopen_upgrade
from manager.store.database_passwords import follow_return
from manager.store.interruptions.lifecycle import (
    begin_interruption,
)
from manager.store.interruptions.successors import (
    list_needed,
)
from manager.store.volumes.replicated.rows import FENCING, is_up
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import PROMOTE
from proto.volumes.replication.cuts import find_whole_cut
from proto.volumes.replication.reports import CopyReport

FENCING_BROKEN = "fencing a broken owner"
REPORTS_SECONDS_MAX = 3.0
"""How long a promotion waits for further standbys, which may have newer copies."""
CANDIDATE_SECONDS_MAX = 15.0
"""How long it waits for any that it may promote."""


class Candidate(NamedTuple):
    """A standby with a complete copy of each volume.

    Attributes:
        losses: for each volume, from its last confirmation to the end of the owner's lease.
        is_exact: whether no reboot has made the copy's age a guess.
        fenced_at: when the owner cannot answer any more.
        heads: for each volume, the snapshot from which it would begin.
        is_outdated: whether the present owner has not confirmed it, as with a former owner's.
        risks: why its promotion could do harm beyond the loss.
    """

    node_id: NodeID
    losses: tuple[float, ...]
    is_exact: bool
    fenced_at: float
    heads: tuple[str, ...]
    is_outdated: bool = False
    risks: tuple[str, ...] = ()

    @property
    def rank(self) -> tuple[int, bool]:
        """Orders candidates before their age does; the lowest is the best."""
        return len(self.risks), self.is_outdated

    @property
    def needs_person(self) -> bool:
        """Whether only a person may choose it."""
        return self.is_outdated or bool(self.risks)

    @property
    def loss_seconds(self) -> float:
        """The largest loss of a volume."""
        return max(self.losses)


def list_candidates(
    view: View, rows: Sequence[ReplicatedVolume], seen: Observations, serials: Mapping[str, int]
) -> list[Candidate]:
    """Return those of `list_whole_copies` that need no person."""
    return [
        found for found in list_whole_copies(view, rows, seen, serials) if not found.needs_person
    ]


def list_whole_copies(
    view: View, rows: Sequence[ReplicatedVolume], seen: Observations, serials: Mapping[str, int]
) -> list[Candidate]:
    """Return the standbys that have stored the rows with `serials`, the best copy first."""
    found = []
    for node_id in (standby.node_id for standby in rows[0].standbys):
        copies = [find_whole_copy(view, row, node_id, seen, serials.get(row.id, 0)) for row in rows]
        newest = [report for report in copies if report is not None]
        if len(newest) < len(rows):
            continue
        cut = _select_cut(newest) if len(rows) > 1 else newest
        reports = cut or newest
        candidate = _assess(node_id, rows, reports, seen)
        if not cut and newest[0].cuts is not None:
            risk = f"the copies on {name_node(view, node_id)} are from different moments"
            candidate = candidate._replace(risks=(risk,))
        if not all(_is_confirmed(row, node_id, r) for row, r in zip(rows, reports, strict=True)):
            candidate = _assess_outdated(view, candidate, rows, seen, serials)
        found.append(candidate)
    return sorted(found, key=lambda c: (c.rank, c.loss_seconds, c.node_id))


def _select_cut(reports: Sequence[CopyReport]) -> list[CopyReport]:
    """Return the reports as of their newest whole cut; none if they share no cut."""
    held = [{part.id: part for part in report.cuts or ()} for report in reports]
    if not (cut := find_whole_cut([list(parts) for parts in held])):
        return []
    parts = [own[cut] for own in held]
    # The confirmation of one part holds for the whole cut.
    last = min(parts, key=lambda part: (not part.is_age_exact, part.age_seconds))
    return [
        replace(
            report,
            head=part.head,
            since=part.since,
            age_seconds=last.age_seconds,
            is_age_exact=last.is_age_exact,
        )
        for report, part in zip(reports, parts, strict=True)
    ]


def _assess_outdated(
    view: View,
    candidate: Candidate,
    rows: Sequence[ReplicatedVolume],
    seen: Observations,
    serials: Mapping[str, int],
) -> Candidate:
    """Count the promises of all standbys, since the owner may not know of this one."""
    end, silent = candidate.fenced_at, set()
    for row in rows:
        for node_id in (*(standby.node_id for standby in row.standbys), *row.former):
            report = seen.find_report(row, node_id, serials.get(row.id, 0))
            if report is None or not is_up(view, node_id):
                silent.add(name_node(view, node_id))
            else:
                end = max(end, seen.heard[node_id].received_at + report.lease_seconds)
    risks = candidate.risks
    if silent and rows[0].owner in view.nodes:
        risks += (f"the owner may still be serving with leases from {', '.join(sorted(silent))}",)
    losses = tuple(loss + end - candidate.fenced_at for loss in candidate.losses)
    return candidate._replace(losses=losses, fenced_at=end, is_outdated=True, risks=risks)


def find_whole_copy(
    view: View, row: ReplicatedVolume, node_id: NodeID, seen: Observations, serial: int = 0
) -> CopyReport | None:
    """Return the report of a standby that is up and has a whole copy, however old."""
    report = seen.find_report(row, node_id, serial)
    is_present = row.find_standby(node_id) is not None and is_up(view, node_id)
    return report if is_present and report is not None and report.head else None


def _is_confirmed(row: ReplicatedVolume, node_id: NodeID, report: CopyReport) -> bool:
    standby = row.find_standby(node_id)
    return standby is not None and not standby.is_lost and report.since == standby.since


def find_copy(
    row: ReplicatedVolume, node_id: NodeID, seen: Observations, serial: int = 0
) -> CopyReport | None:
    """Return a standby's report if the owner has confirmed its copy."""
    report = seen.find_report(row, node_id, serial)
    return report if report and report.head and _is_confirmed(row, node_id, report) else None


def _assess(
    node_id: NodeID,
    rows: Sequence[ReplicatedVolume],
    reports: Sequence[CopyReport],
    seen: Observations,
) -> Candidate:
    heard, losses, ends = seen.heard[node_id], [], []
    for row, report in zip(rows, reports, strict=True):
        until = seen.get_promise(row).until
        lease_seconds = max(report.lease_seconds, until - heard.not_before)
        losses.append(max(report.age_seconds + lease_seconds, 0.0))
        ends.append(max(until, heard.received_at + report.lease_seconds))
    is_exact = all(report.is_age_exact for report in reports)
    return Candidate(node_id, tuple(losses), is_exact, max(ends), tuple(r.head for r in reports))


def is_within_max_loss(rows: Sequence[ReplicatedVolume], candidate: Candidate) -> bool:
    """Tell whether the options of all volumes allow a promotion without a person."""
    limits = (row.settings.max_loss_seconds for row in rows)
    return candidate.is_exact and all(
        limit is not None and loss <= limit
        for loss, limit in zip(candidate.losses, limits, strict=True)
    )


def choose_candidate(view: View, group: Group, candidates: Sequence[Candidate]) -> Candidate:
    """Return the newest copy on a node that can run the tasks, or else the newest."""
    allowed = group.list_eligible(view)
    usable = [found for found in candidates if found.node_id in allowed]
    fitting = (found for found in usable if not group.find_misfit(view, found.node_id))
    return next(fitting, (usable or candidates)[0])


def begin_promotion(
    tx: Transaction,
    rows: Sequence[ReplicatedVolume],
    operation_id: str,
    loss_seconds_max: float,
    chosen: Candidate | None = None,
) -> VolumeOperation:
    """Revoke volumes. Without `loss_seconds_max`, their options say what may be lost.

    `chosen` is the copy that a person was shown.
    """
    operation = VolumeOperation(
        id=operation_id,
        kind=PROMOTE,
        source=rows[0].owner,
        phase=FENCING_BROKEN if is_up(tx, rows[0].owner) else FENCING,
        loss_seconds_max=loss_seconds_max,
        message=f"waiting for the end of the lease of {name_node(tx, rows[0].owner)}",
    )
    if chosen is not None and chosen.needs_person:
        operation = replace(operation, destination=chosen.node_id, accepts_risks=bool(chosen.risks))
    revoked = [replace(row, is_revoked=True, epoch=row.epoch + 1) for row in rows]
    return operations.begin_operation(tx, operation, revoked)


def advance_promotion(
    tx: Transaction, operation: VolumeOperation, group: Group, seen: Observations
) -> None:
    """Take the next step of a promotion, if it is due."""
    rows = operations.list_rows(tx, operation)
    if operation.phase == moves.STARTING:
        name, loss = name_node(tx, operation.destination), math.ceil(operation.loss_seconds)
        result = f"promoted on {name}; the writes of at most {loss} s are lost"
        moves.await_new_owner(tx, operation, seen, result)
        return
    has_returned = all(seen.find_owner_report(row, operation.serials[row.id]) for row in rows)
    if operation.phase == FENCING and has_returned and is_up(tx, operation.source):
        result = f"node {name_node(tx, operation.source)} has returned, so nothing is lost"
        operations.end_operation(tx, operation, result)
        return
    waited = seen.measure_condition(operation.id, "fencing", holds=True)
    if waited < REPORTS_SECONDS_MAX and not _have_all_reported(tx, operation, rows, seen):
        return
    candidates = [
        found
        for found in list_whole_copies(tx, rows, seen, operation.serials)
        if not found.needs_person or found.node_id == operation.destination
        if not found.risks or operation.accepts_risks
    ]
    allowed = [found for found in candidates if _is_allowed(operation, rows, found)]
    if seen.measure_condition(operation.id, "none", holds=not allowed) > CANDIDATE_SECONDS_MAX:
        reason = "more than was allowed could be lost" if candidates else "no copy responds"
        operations.end_operation(tx, operation, f"nothing was promoted: {reason}", is_failed=True)
    elif allowed and seen.now >= (chosen := choose_candidate(tx, group, allowed)).fenced_at:
        _promote(tx, operation, rows, chosen)
        age_seconds = seen.now - chosen.fenced_at + chosen.loss_seconds
        moment = tx.now - age_seconds if chosen.is_exact else 0.0
        for row in rows:  # The copy may lack what Swarm has done to its database.
            reopen_upgrade(tx, row.name, chosen.node_id, moment)
            follow_return(tx, row, chosen.node_id, moment)


def _have_all_reported(
    view: View, operation: VolumeOperation, rows: Sequence[ReplicatedVolume], seen: Observations
) -> bool:
    return all(
        seen.find_report(row, standby.node_id, operation.serials[row.id])
        for row in rows
        for standby in row.standbys
        if not standby.is_lost and is_up(view, standby.node_id)
    )


def _is_allowed(
    operation: VolumeOperation, rows: Sequence[ReplicatedVolume], candidate: Candidate
) -> bool:
    if operation.loss_seconds_max:
        return candidate.loss_seconds <= operation.loss_seconds_max
    return is_within_max_loss(rows, candidate)


def _promote(
    tx: Transaction, operation: VolumeOperation, rows: Sequence[ReplicatedVolume], chosen: Candidate
) -> None:
    promoted = []
    for row, head in zip(rows, chosen.heads, strict=True):
        # The other copies may have writes that are lost now.
        unconfirmed = (
            replace(
                s,
                since=row.serial + 1,
                is_complete=False,
                keeps_head=s.keeps_head or chosen.is_outdated,
            )
            for s in row.standbys
        )
        changed = replace(row, standbys=tuple(unconfirmed))
        promoted.append(operations.hand_over(tx, changed, chosen.node_id, head))
    operations.begin_phase(
        *(tx, operation, promoted),
        phase=moves.STARTING,
        destination=chosen.node_id,
        loss_seconds=chosen.loss_seconds,
        interruption=begin_interruption(list_needed(tx, find_group(tx, rows[0]).services)),
        message=f"starting from the copy on {name_node(tx, chosen.node_id)}",
    )
