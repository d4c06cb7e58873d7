"""What a leader knows beyond the stored rows: the nodes' reports, and its own promises. Pure.

A new leader begins without any of it. Times are those of its monotonic clock.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping

from proto.ids import NodeID
from proto.objects import ReplicatedVolume
from proto.volumes.replication import leases, roles
from proto.volumes.replication.leases import LEASE_SECONDS, Grant, LeaseRequest, Promise
from proto.volumes.replication.reports import CopyReport, Heard

REPORT_SECONDS_MAX = 10.0
"""An older report does not describe a copy any more."""
REFUSAL_SECONDS = 60.0
"""How long a node that could not keep a copy is not asked again."""
MISFIT_SECONDS = 5.0
"""How long it is remembered whether tasks fit on a standby; finding out counts all of its tasks."""


class Observations:
    """The knowledge of one term.

    Attributes:
        now: the time of the present decision; the caller sets it.
        heard: the last reports of each node.
    """

    def __init__(self, now: float, incarnation: str) -> None:
        """Begin a term; `incarnation` is never used twice."""
        self.now = self.began = now
        self.heard: dict[NodeID, Heard] = {}
        self._incarnation = incarnation
        self._promises: dict[str, Promise] = {}
        self._since: dict[str, dict[str, float]] = {}
        self._refusals: dict[str, dict[NodeID, tuple[str, float]]] = {}
        self._misfits: dict[str, dict[NodeID, tuple[str, float]]] = {}
        self._check_errors: dict[str, dict[NodeID, str]] = {}

    def forget_others(self, ids: Collection[str]) -> None:
        """Keep only what concerns some volumes and operations."""
        for known in (self._promises, self._since, self._refusals, self._misfits):
            for key in [key for key in known if key not in ids]:
                del known[key]

    @property
    def is_informed(self) -> bool:
        """Whether all nodes that work have had the time to report."""
        return self.now >= self.began + REPORT_SECONDS_MAX

    def find_report(
        self, row: ReplicatedVolume, node_id: NodeID, serial: int = 0
    ) -> CopyReport | None:
        """Return a node's recent report, if it has stored the row with `serial` or a later one."""
        heard = self.heard.get(node_id)
        if heard is None or self.now > heard.received_at + REPORT_SECONDS_MAX:
            return None
        report = heard.copies.get(row.id)
        return report if report is not None and report.serial >= serial else None

    def find_owner_report(self, row: ReplicatedVolume, serial: int = 0) -> CopyReport | None:
        """Return the report that the owner has made in the present epoch."""
        report = self.find_report(row, row.owner, serial)
        return report if report is not None and report.epoch in {0, row.epoch} else None

    def measure_condition(self, key: str, name: str, *, holds: bool) -> float:
        """Return for how long a condition of a volume or an operation has held, if it does."""
        since = self._since.setdefault(key, {})
        if not holds:
            since.pop(name, None)
            return 0.0
        return self.now - since.setdefault(name, self.now)

    def recall_misfit(self, row: ReplicatedVolume, node_id: NodeID, find: Callable[[], str]) -> str:
        """Return why a volume's tasks did not fit on a node recently, or else `find` that out."""
        known = self._misfits.setdefault(row.id, {})
        if node_id not in known or self.now >= known[node_id][1] + MISFIT_SECONDS:
            known[node_id] = find(), self.now
        return known[node_id][0]

    def note_check(self, version_id: str, node_id: NodeID, error: str) -> None:
        """Remember why a node could not start a spec version; "" if it could."""
        if error:
            self._check_errors.setdefault(version_id, {})[node_id] = error
        else:
            self._check_errors.get(version_id, {}).pop(node_id, None)

    def get_check_errors(self, version_id: str) -> Mapping[NodeID, str]:
        """Return the nodes whose last check of a spec version has failed, also former standbys."""
        return self._check_errors.get(version_id, {})

    def forget_checks(self, kept: Collection[str]) -> None:
        """Keep only the errors of some spec versions."""
        self._check_errors = {key: e for key, e in self._check_errors.items() if key in kept}

    def note_refusal(self, row: ReplicatedVolume, node_id: NodeID, reason: str) -> None:
        """Remember why a node cannot keep a copy."""
        self._refusals.setdefault(row.id, {})[node_id] = reason, self.now

    def is_refused(self, row: ReplicatedVolume, node_id: NodeID) -> bool:
        """Tell whether a node has recently failed to keep a copy."""
        found = self._refusals.get(row.id, {}).get(node_id)
        return found is not None and self.now < found[1] + REFUSAL_SECONDS

    def list_refusals(self, row: ReplicatedVolume) -> dict[NodeID, str]:
        """Return the last reason of each node that has failed to keep a copy."""
        return {key: reason for key, (reason, _) in self._refusals.get(row.id, {}).items()}

    def select_least_refused(
        self, row: ReplicatedVolume, nodes: Collection[NodeID]
    ) -> list[NodeID]:
        """Return the nodes that have never failed with a volume, or else longest ago."""
        known = self._refusals.get(row.id, {})
        times = {key: known[key][1] if key in known else -math.inf for key in nodes}
        oldest = min(times.values(), default=0.0)
        return [key for key in nodes if times[key] == oldest]

    def get_promise(self, row: ReplicatedVolume) -> Promise:
        """Return until when the owner may answer by the grants of this leader and former ones."""
        if row.id not in self._promises:
            until = self.began + max(LEASE_SECONDS, row.extension_seconds)
            self._promises[row.id] = Promise(until, self._incarnation)
        return self._promises[row.id]

    def grant_lease(
        self, rows: Iterable[ReplicatedVolume | None], node_id: NodeID, request: LeaseRequest
    ) -> Grant | None:
        """Grant a lease if the committed row and the newest proposed one both allow it.

        A majority must have confirmed this leader since the request arrived.
        """
        promise = None
        for row in rows:
            if row is None or not roles.is_owner(row, node_id) or not leases.is_valid(request):
                return None
            if needs_extension(row, request):
                return None
            promise = self.get_promise(row)
        return None if promise is None else promise.grant(request, self.now)


def needs_extension(row: ReplicatedVolume, request: LeaseRequest) -> bool:
    """Tell whether a lease is longer than the next leader would assume."""
    return leases.is_extension(request.longest) and request.longest > row.extension_seconds
