"""Decides whether the silence of a node may be the managers' fault. Pure.

A manager whose timers are late has heartbeats waiting to be read. After a long pause, or while a
crowd of nodes registers, the managers are *congested*: nodes may have lost their connections, and
need time to get another session.

The detector asks about a silent node again after a second, and each silence is excused only a
limited number of times. A pause of any length uses up one of them. So a manager that is always
late finds a dead node too, but only after its event loop has had many chances to hear from it.
"""

from __future__ import annotations

from collections import Counter

from proto.ids import NodeID
from proto.sessions.spread import SPREAD_NODES_MIN, cut_seconds, return_seconds, spread_seconds

LATE_SECONDS_MIN = 0.25
PATIENCE_FACTOR = 4
"""If a timer is late by so much, heartbeats may wait unread as well; a few turns of the event
loop, each as long as that one, pass until all of them are read."""

_CONGESTED_SECONDS = 1.0
"""The delay that congests a large cluster. In a small one it takes a whole timeout: its nodes
reconnect at once, within the extra time of `slowness`."""
_CROWD_SECONDS = 5.0
"""More nodes than a small cluster has are a crowd if they register within this time."""
_BACKLOG_SECONDS = 2.0
"""A heartbeat that is read so soon after a delay may have been sent before it."""
_BACKOFF_SECONDS = 5.0
"""Allows for an agent's pause between two attempts."""
_NEVER = float("-inf")

LEADER = NodeID("")
"""In place of a host's ID."""


class Lateness:
    """The managers' recent delays during one leadership; times are monotonic seconds.

    `timeout` is always the configured timeout of heartbeats, and `nodes` the cluster's size.

    Attributes:
        patient_until: before this time the leader looks at no timeout at all.
    """

    def __init__(self) -> None:
        """Start without delays."""
        self.patient_until = self._patient_since = self._congested_at = _NEVER
        self._behind_until: dict[NodeID, float] = {}
        self._arrivals: dict[NodeID, float] = {}
        self._excuses: Counter[NodeID] = Counter()
        self._reports: Counter[NodeID] = Counter()

    def note_delay(
        self, host_id: NodeID, seconds: float, now: float, *, timeout: float, nodes: int
    ) -> None:
        """Record that a manager's timer was at least `LATE_SECONDS_MIN` late."""
        until = now + min(PATIENCE_FACTOR * seconds, timeout)
        self._behind_until[host_id] = max(until, self._behind_until.get(host_id, until))
        if host_id == LEADER and now >= self._patient_since + 2 * timeout:
            self._patient_since, self.patient_until = now, until
        if seconds >= (_CONGESTED_SECONDS if spread_seconds(nodes) else timeout):
            self._congested_at = now

    def note_arrival(self, node_id: NodeID, now: float) -> None:
        """Record that a node which had no session has opened one."""
        arrivals = self._arrivals
        arrivals.pop(node_id, None)
        arrivals[node_id] = now
        if len(arrivals) > SPREAD_NODES_MIN:
            first_at = arrivals.pop(next(iter(arrivals)))
            if now - first_at <= _CROWD_SECONDS:
                self._congested_at = now

    def start_report(self, node_id: NodeID) -> None:
        """Record that a node's report is being stored. Its heartbeats may wait behind that."""
        self._reports[node_id] += 1

    def finish_report(self, node_id: NodeID) -> bool:
        """Record the end of that write; return whether the node's timeout ran out meanwhile."""
        self._reports[node_id] -= 1
        if not self._reports[node_id]:
            del self._reports[node_id]
        return node_id in self._excuses

    def forget_silence(self, node_id: NodeID) -> None:
        """Record that a node was heard, or removed."""
        self._excuses.pop(node_id, None)

    def is_behind(self, now: float) -> bool:
        """Tell whether any manager was late, or a crowd registered, a moment ago."""
        is_congested = now - self._congested_at < _BACKLOG_SECONDS
        return is_congested or any(now < until for until in self._behind_until.values())

    def excuse_connected(self, node_id: NodeID, host_id: NodeID, now: float, *, nodes: int) -> bool:
        """Return whether a silent node with a session at that host gets another second."""
        if node_id in self._reports:
            self._excuses.setdefault(node_id, 0)
            return True
        is_unread = any(now < self._behind_until.get(i, now) for i in (LEADER, host_id))
        return is_unread and self._use_excuse(node_id, PATIENCE_FACTOR + cut_seconds(nodes))

    def excuse_disconnected(
        self, node_id: NodeID, heard_at: float, now: float, *, timeout: float, nodes: int
    ) -> bool:
        """Return whether a node without a session, last heard then, gets another second."""
        needed = timeout + _BACKOFF_SECONDS + return_seconds(nodes)
        is_kept_out = heard_at - _BACKLOG_SECONDS <= self._congested_at > now - needed
        return is_kept_out and self._use_excuse(node_id, needed + return_seconds(nodes))

    def _use_excuse(self, node_id: NodeID, limit: float) -> bool:
        self._excuses[node_id] += 1
        return self._excuses[node_id] <= limit
