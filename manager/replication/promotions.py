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
from manager.replication.groups import Group, name_node
from manager.replication.observations import Observations
from manager.store import Transaction, View
from manager.store.replicated import is_up
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import PROMOTE
from proto.replication.reports import CopyReport

FENCING, FENCING_BROKEN = "fencing", "fencing a broken owner"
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
    """

    node_id: NodeID
    losses: tuple[float, ...]
    is_exact: bool
    fenced_at: float
    heads: tuple[str, ...]

    @property
    def loss_seconds(self) -> float:
        """The largest loss of a volume."""
        return max(self.losses)


def list_candidates(
    view: View, rows: Sequence[ReplicatedVolume], seen: Observations, serials: Mapping[str, int]
) -> list[Candidate]:
    """Return the standbys that have stored the rows with `serials`, the newest copy first."""
    found = []
    for node_id in (standby.node_id for standby in rows[0].standbys):
        copies = [find_copy(row, node_id, seen, serials.get(row.id, 0)) for row in rows]
        reports = [report for report in copies if report is not None]
        if len(reports) == len(rows) and is_up(view, node_id):
            found.append(_assess(node_id, rows, reports, seen))
    return sorted(found, key=lambda candidate: (candidate.loss_seconds, candidate.node_id))


def find_copy(
    row: ReplicatedVolume, node_id: NodeID, seen: Observations, serial: int = 0
) -> CopyReport | None:
    """Return a standby's report if the owner has confirmed its copy."""
    standby, report = row.find_standby(node_id), seen.find_report(row, node_id, serial)
    if standby is None or standby.is_lost or report is None:
        return None
    return report if report.head and report.since == standby.since else None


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
    fitting = group.list_eligible(view)
    return next((found for found in candidates if found.node_id in fitting), candidates[0])


def begin_promotion(
    tx: Transaction, rows: Sequence[ReplicatedVolume], operation_id: str, loss_seconds_max: float
) -> VolumeOperation:
    """Revoke volumes. Without `loss_seconds_max`, their options say what may be lost."""
    operation = VolumeOperation(
        id=operation_id,
        kind=PROMOTE,
        source=rows[0].owner,
        phase=FENCING_BROKEN if is_up(tx, rows[0].owner) else FENCING,
        loss_seconds_max=loss_seconds_max,
        message=f"waiting for the end of the lease of {name_node(tx, rows[0].owner)}",
    )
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
    candidates = list_candidates(tx, rows, seen, operation.serials)
    allowed = [found for found in candidates if _is_allowed(operation, rows, found)]
    if seen.measure_condition(operation.id, "none", holds=not allowed) > CANDIDATE_SECONDS_MAX:
        reason = "more than was allowed could be lost" if candidates else "no copy responds"
        operations.end_operation(tx, operation, f"nothing was promoted: {reason}", is_failed=True)
    elif allowed and seen.now >= (chosen := choose_candidate(tx, group, allowed)).fenced_at:
        _promote(tx, operation, rows, chosen)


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
        unconfirmed = (replace(s, since=row.serial + 1, is_complete=False) for s in row.standbys)
        changed = replace(row, standbys=tuple(unconfirmed))
        promoted.append(operations.hand_over(tx, changed, chosen.node_id, head))
    operations.begin_phase(
        *(tx, operation, promoted),
        phase=moves.STARTING,
        destination=chosen.node_id,
        loss_seconds=chosen.loss_seconds,
        message=f"starting from the copy on {name_node(tx, chosen.node_id)}",
    )
