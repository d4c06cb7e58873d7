"""The failure detector: decides which nodes are connected and which have failed. Pure.

Each node is in one of the states of `Presence`. DESIGN.md has a table of all states and events;
`tests/unit/dispatcher/test_table.py` creates it by running this code.

Invariants, which `check` verifies: a node has a timeout if and only if its state is in `WATCHED`.
It has a time at which its tasks are given up if and only if it is DOWN.
"""

from __future__ import annotations

from collections.abc import Container
from enum import Enum

import msgspec

from manager.dispatcher.liveness import Grace, Timeouts
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import Node, NodeRole, NodeState

ORPHAN_SECONDS = 24 * 3600.0
"""Source: swarmkit manager/dispatcher/dispatcher.go (defaultNodeDownPeriod)."""

RETRY_SECONDS = 1.0
"""How long the detector waits after a change could not be stored, for example on a full disk."""

TOLD_SECONDS_MAX = 10.0
"""Within this time every node has been told of another timeout, even if there are thousands."""


class Presence(Enum):
    """The state of a node for the failure detector."""

    UNKNOWN = "unknown"
    """It has not registered yet, or was removed from the cluster."""

    EXPECTED = "expected"
    """It was up when this manager became the leader, and has yet to register."""

    CONNECTED = "connected"
    """It has a session and sends heartbeats."""

    LOCAL = "local"
    """It has a session within this process, which needs no heartbeats."""

    DISCONNECTED = "disconnected"
    """It lost its session, and may come back until its timeout is over."""

    FAILED = "failed"
    """It timed out or left; that is being written to the store."""

    DOWN = "down"
    """It is DOWN in the store; after a day its tasks are given up."""

    ABANDONED = "abandoned"
    """It has been DOWN for more than a day, and its tasks were given up."""


WATCHED = frozenset({Presence.EXPECTED, Presence.CONNECTED, Presence.DISCONNECTED})
_CONNECTED = frozenset({Presence.CONNECTED, Presence.LOCAL})
_GONE = frozenset({Presence.DOWN, Presence.ABANDONED})


class Expired(msgspec.Struct, frozen=True):
    """Nodes that have failed just now.

    Attributes:
        silent: nodes that sent no heartbeat in time.
        missing: nodes that did not register with this leader in time.
    """

    silent: tuple[NodeID, ...]
    missing: tuple[NodeID, ...]


class FailureDetector:
    """The states of all nodes during one leadership.

    Attributes:
        heartbeat: records a heartbeat of a connected node; the arguments are the node's ID and the
            time. This is the method of `Timeouts` itself, because thousands of heartbeats come in a
            second.
    """

    def __init__(self, view: View, timeout_seconds: float, now: float) -> None:
        """Expect every node that was not down to register.

        Args:
            view: the state of the cluster at the beginning of this leadership.
            timeout_seconds: how long a node may go without a heartbeat.
            now: seconds, monotonic.
        """
        self._timeouts = Timeouts(timeout_seconds)
        self.heartbeat = self._timeouts.restart
        self._grace = Grace(now, timeout_seconds, len(view.nodes))
        self._presence: dict[NodeID, Presence] = {}
        self._orphan_at: dict[NodeID, float] = {}
        # No later than the first time in `_orphan_at`, which would take too long to find at each
        # event.
        self._next_orphan_at: float | None = None
        for node in view.nodes:
            if node.status.state is NodeState.DOWN:
                self._set_down(node.id, node.down_since + ORPHAN_SECONDS)
                continue
            self._presence[node.id] = Presence.EXPECTED
            # `expired` looks at managers sooner, because the former leader, which may have failed,
            # is one of them.
            is_manager = node.role is NodeRole.MANAGER
            self._timeouts.extend(
                node.id, now + timeout_seconds if is_manager else self._grace.until
            )

    def presence_of(self, node_id: NodeID) -> Presence:
        """Return the state of a node."""
        return self._presence.get(node_id, Presence.UNKNOWN)

    def is_expected(self, node_id: NodeID) -> bool:
        """Tell whether a node has yet to register with this leader."""
        return self.presence_of(node_id) is Presence.EXPECTED

    def connected(self) -> dict[NodeID, bool]:
        """Return the nodes that have a session, each with whether that is within this process."""
        return {
            node_id: presence is Presence.LOCAL
            for node_id, presence in self._presence.items()
            if presence in _CONNECTED
        }

    def set_timeout(self, seconds: float, now: float) -> None:
        """Change how long a node may go without a heartbeat.

        Nodes answer the change with a heartbeat. One that fails before must not keep a much longer
        former timeout, in which its tasks would not be replaced.
        """
        self._timeouts.set_timeout(seconds)
        for node_id, presence in self._presence.items():
            if presence in {Presence.CONNECTED, Presence.DISCONNECTED}:
                self._timeouts.limit(node_id, now + TOLD_SECONDS_MAX + seconds)

    # --- events of one node ---

    def registered(self, node_id: NodeID, now: float, *, is_local: bool) -> None:
        """Record that a node has opened a session."""
        if self.presence_of(node_id) is Presence.EXPECTED:
            self._grace.returned(now)
        self._orphan_at.pop(node_id, None)
        if is_local:
            self._presence[node_id] = Presence.LOCAL
            self._timeouts.forget(node_id)
        else:
            self._presence[node_id] = Presence.CONNECTED
            self._timeouts.restart(node_id, now)

    def disconnected(self, node_id: NodeID, now: float) -> None:
        """Record that a node's session has ended; it may come back until its timeout is over."""
        if self.presence_of(node_id) is Presence.LOCAL:
            self._timeouts.restart(node_id, now)
        self._presence[node_id] = Presence.DISCONNECTED

    def left(self, node_id: NodeID) -> None:
        """Record that a node has left because it is shutting down."""
        self._timeouts.forget(node_id)
        self._presence[node_id] = Presence.FAILED

    def failure_not_stored(self, node_id: NodeID, now: float) -> None:
        """Find a node's failure again after `RETRY_SECONDS`, because it could not be stored."""
        if self.presence_of(node_id) is Presence.FAILED:
            self._presence[node_id] = Presence.DISCONNECTED
            self._timeouts.extend(node_id, now + RETRY_SECONDS)

    def row_changed(self, node: Node, now: float) -> None:
        """Take over the state of a node that has no session from the store."""
        presence = self.presence_of(node.id)
        if presence in _CONNECTED:
            return
        if node.status.state is NodeState.DOWN:
            if presence not in _GONE:
                self._timeouts.forget(node.id)
                self._set_down(node.id, node.down_since + ORPHAN_SECONDS)
        elif presence in _GONE or (
            presence is Presence.UNKNOWN and node.status.state is not NodeState.UNKNOWN
        ):
            # The node's registration was stored, and its session opens next if nothing prevents it.
            self._orphan_at.pop(node.id, None)
            self._presence[node.id] = Presence.DISCONNECTED
            self._timeouts.restart(node.id, now)

    def removed(self, node_id: NodeID) -> None:
        """Forget a node that is not in the cluster any more."""
        self._timeouts.forget(node_id)
        self._orphan_at.pop(node_id, None)
        self._presence.pop(node_id, None)

    def keep_only(self, view: View) -> None:
        """Forget all nodes that are not in the cluster any more."""
        for node_id in [node_id for node_id in self._presence if node_id not in view.nodes]:
            self.removed(node_id)

    # --- time ---

    def next_expiry(self) -> float | None:
        """Return when to call `expired` next (monotonic); None if no node has a timeout."""
        return self._timeouts.next_at()

    def expired(
        self, now: float, *, unreachable: Container[NodeID], registering: Container[NodeID]
    ) -> Expired:
        """Return the nodes that have failed since the last call.

        Args:
            now: seconds, monotonic.
            unreachable: managers with which the replicated log has no connection either. They get
                no extra time to register with a new leader.
            registering: nodes whose registration is being stored; they have not failed.
        """
        silent: list[NodeID] = []
        missing: list[NodeID] = []
        for node_id in self._timeouts.expired(now):
            is_expected = self._presence[node_id] is Presence.EXPECTED
            until = self._grace.until if is_expected else self._grace.returned_until
            if node_id in registering:
                self._timeouts.extend(node_id, now + RETRY_SECONDS)
            elif now < until and node_id not in unreachable:
                # The time to register was extended meanwhile, or the node is a manager that is up.
                self._timeouts.extend(node_id, until)
            else:
                self._presence[node_id] = Presence.FAILED
                (missing if is_expected else silent).append(node_id)
        return Expired(tuple(silent), tuple(missing))

    def next_abandonment(self) -> float | None:
        """Return when to call `abandoned` next (wall clock); None if no node is down."""
        return self._next_orphan_at

    def abandoned(self, wall: float) -> tuple[NodeID, ...]:
        """Return the nodes that have been down for a day, and whose tasks are given up now."""
        if self._next_orphan_at is None or wall < self._next_orphan_at:
            return ()
        due = tuple(sorted(node_id for node_id, at in self._orphan_at.items() if wall >= at))
        for node_id in due:
            del self._orphan_at[node_id]
            self._presence[node_id] = Presence.ABANDONED
        self._next_orphan_at = min(self._orphan_at.values(), default=None)
        return due

    def abandonment_not_stored(self, node_id: NodeID, wall: float) -> None:
        """Give up a node's tasks again after `RETRY_SECONDS`, because that could not be stored."""
        if self.presence_of(node_id) is Presence.ABANDONED:
            self._set_down(node_id, wall + RETRY_SECONDS)

    def check(self) -> None:
        """Verify the invariants of the module."""
        self._timeouts.check()
        for node_id, presence in self._presence.items():
            assert (presence in WATCHED) is (node_id in self._timeouts), (node_id, presence)
            assert (presence is Presence.DOWN) is (node_id in self._orphan_at), (node_id, presence)
        assert len(self._timeouts) <= len(self._presence)
        assert self._orphan_at.keys() <= self._presence.keys()
        if self._orphan_at:
            assert self._next_orphan_at is not None
            assert self._next_orphan_at <= min(self._orphan_at.values())

    def _set_down(self, node_id: NodeID, orphan_at: float) -> None:
        self._presence[node_id] = Presence.DOWN
        self._orphan_at[node_id] = orphan_at
        if self._next_orphan_at is None or orphan_at < self._next_orphan_at:
            self._next_orphan_at = orphan_at
