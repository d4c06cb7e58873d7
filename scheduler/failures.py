"""Remembers on which nodes the tasks of a service keep failing.

Such a node comes last when the service's next tasks are placed: its disk may be broken, or it may
not reach what the service needs. Each version of a service begins anew. A new leader counts the
failures whose tasks are still in the history.
Source of the numbers: swarmkit manager/scheduler/nodeinfo.go.
"""

from __future__ import annotations

from collections.abc import Mapping

from proto.ids import NodeID, ServiceID
from proto.objects import FailureCause, Task
from proto.states import TaskState

FAILURES = 5
WITHIN_SECONDS = 300.0
"""A node comes last after so many failures within this time."""

_KEPT_MAX = 1000
"""Of how many versions of services failures are kept before those that are too old are removed."""

_FAILED = frozenset({TaskState.FAILED, TaskState.REJECTED})
_Version = tuple[ServiceID, int]


class FailureCounts:
    """The times of the last failures of each version of a service on each node."""

    def __init__(self) -> None:
        """Begin without failures."""
        self._times: dict[_Version, dict[NodeID, tuple[float, ...]]] = {}

    def note(self, old: Task | None, new: Task) -> None:
        """Take in a change of a task."""
        if new.status.state not in _FAILED or not new.node_id:
            return
        if old is not None and old.status.state in _FAILED:
            return
        if new.status.failure is FailureCause.UNMONITORED:
            return  # One power failure ends all tasks, and the node should get its share again.
        at = new.status.timestamp
        if len(self._times) >= _KEPT_MAX:
            self._forget(at - WITHIN_SECONDS)
        of_node = self._times.setdefault((new.service_id, new.spec_version), {})
        of_node[new.node_id] = tuple(sorted((*of_node.get(new.node_id, ()), at))[-FAILURES:])

    def bad_nodes(self, service_id: ServiceID, version: int, now: float) -> Mapping[NodeID, int]:
        """Return the nodes where a version keeps failing, with the number of failures."""
        since = now - WITHIN_SECONDS
        return {
            node_id: FAILURES
            for node_id, times in self._times.get((service_id, version), {}).items()
            if len(times) == FAILURES and times[0] > since
        }

    def _forget(self, before: float) -> None:
        self._times = {
            version: of_node
            for version, of_node in self._times.items()
            if any(times[-1] > before for times in of_node.values())
        }
