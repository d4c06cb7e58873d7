"""Joins the records that several nodes have of one service. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.monitoring.history import (
    DeploymentMark,
    History,
    Point,
    RequestPoint,
    describe_deployment,
)
from proto.objects import Service, ServiceSpecVersion, UpdateState

_MEANS = ("cpus", "memory_bytes", "read_rate", "write_rate", "receive_rate", "send_rate")
_ROLLBACKS = frozenset(
    {UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED}
)


def list_stored_deployments(
    service: Service, versions: Iterable[ServiceSpecVersion]
) -> list[DeploymentMark]:
    """Return those that the cluster's state knows: the kept versions, and the last rollback."""
    starts = [(row.spec_version, row.spec, row.created_at) for row in versions]
    status = service.update_status
    if status is not None and status.state in _ROLLBACKS and status.started_at:
        starts.append((service.spec_version, service.spec, status.started_at))
    return [describe_deployment(service.id, *start) for start in starts]


def sum_requests(histories: Iterable[History], after: float) -> list[RequestPoint]:
    """Add up the requests through several nodes, in the steps that began after a time."""
    sums: dict[int, tuple[int, int]] = {}
    for point in (p for history in histories for p in history.requests if p.time > after):
        requests, errors = sums.get(point.time, (0, 0))
        sums[point.time] = requests + point.requests, errors + point.errors
    return [RequestPoint(time=t, requests=n, errors=e) for t, (n, e) in sorted(sums.items())]


class ServiceRecords:
    """Adds up the nodes' records as they arrive, so that only one of them is in memory."""

    def __init__(self) -> None:
        """Begin without any."""
        self._totals: dict[int, list[float]] = {}
        self._seconds: dict[int, float] = {}
        self._peaks: dict[int, int] = {}
        self._deployments: list[DeploymentMark] = []

    def add(self, history: History) -> None:
        """Add the records of one node."""
        for point in history.points:
            totals = self._totals.setdefault(point.time, [0.0] * len(_MEANS))
            for i, field in enumerate(_MEANS):
                totals[i] += getattr(point, field) * point.seconds
            self._seconds[point.time] = max(self._seconds.get(point.time, 0.0), point.seconds)
            self._peaks[point.time] = self._peaks.get(point.time, 0) + point.peak_memory_bytes
        self._deployments += history.deployments

    def list_points(self) -> list[Point]:
        """Return the sums of all nodes.

        A step's length is the longest that any node has measured. So a task that has moved away
        from a failed node is not counted twice.
        """
        points = []
        for time, totals in sorted(self._totals.items()):
            if (seconds := self._seconds[time]) > 0:
                cpus, *others = (total / seconds for total in totals)
                points.append(
                    Point(
                        time=time,
                        seconds=seconds,
                        cpus=round(cpus, 5),
                        peak_memory_bytes=self._peaks[time],
                        **dict(zip(_MEANS[1:], map(round, others), strict=True)),
                    )
                )
        return points

    def list_deployments(
        self, stored: Iterable[DeploymentMark], since: int
    ) -> list[DeploymentMark]:
        """Return the changes of the task template since a time.

        The cluster's state knows when the `stored` ones began, also those that never got a task.
        Older ones are dated by their first task on any node.
        """
        changes, fingerprint = [], None
        for row in sorted((*stored, *self._deployments), key=lambda row: row.time):
            if row.fingerprint != fingerprint and row.time >= since:
                changes.append(row)
            fingerprint = row.fingerprint
        return changes
