"""The failure detector: decides which nodes are connected and which have failed. Pure.

Each node is in one of the states of `Presence`. DESIGN.md has a table of all states and events;
`tests/unit/dispatcher/test_table.py` creates it by running this code.

Invariants, which `check` verifies: a node has a timeout if and only if its state is in `WATCHED`.
It has a time at which its tasks are given up if and only if it is DOWN.

A node fails in two steps if it is known to be slow, or has announced a restart. After the fixed
timeout it is *suspected*, which takes its tasks out of the load balancers. It has failed when its
extra time is over as well.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from enum import Enum

import msgspec

from manager.dispatcher.liveness.heartbeats import Grace, Timeouts
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import Departure, Node, NodeRole, NodeState
from proto.objects.absence import RESTART_SECONDS

ORPHAN_SECONDS = 24 * 3600.0
"""Source: swarmkit manager/dispatcher/dispatcher.go (defaultNodeDownPeriod)."""

RETRY_SECONDS = 1.0
"""How long the detector waits after a change could not be stored, for example on a full disk."""

TOLD_SECONDS_MAX = 10.0
"""Within this time every node has been told of another timeout, even if there are thousands."""


OWN_SECONDS = 60.0
"""How long the leader's own node may be without a session: its host is evidently alive."""

RECONNECT_SECONDS = 10.0
"""The extra time for all nodes to find a leader that has just restarted. There was no leader for a
while, so their pauses between attempts have grown."""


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
        suspected: nodes whose fixed timeout is over, but which have extra time.
    """

    silent: tuple[NodeID, ...]
    missing: tuple[NodeID, ...]
    suspected: tuple[NodeID, ...] = ()


class FailureDetector:
    """The states of all nodes during one leadership.

    Attributes:
        heartbeat: records a heartbeat of a connected node; the arguments are the node's ID and the
            time. This is the method of `Timeouts` itself, because thousands of heartbeats come in a
            second.
        reconnect_until: when nodes must have found this leader, if there was none for a while.
        suspects: the nodes that are in their extra time; whoever hears one calls `heard`.
    """

    def __init__(
        self,
        view: View,
        timeout_seconds: float,
        now: float,
        *,
        wall: float = 0.0,
        own_id: str = "",
        was_leaderless: bool = False,
    ) -> None:
        """Expect every node that was not down to register.

        Args:
            view: the state of the cluster at the beginning of this leadership.
            timeout_seconds: how long a node may go without a heartbeat.
            now: seconds, monotonic.
            wall: the same time in seconds since the epoch.
            own_id: the leader's own node.
            was_leaderless: whether this leader has just started, or has lacked a majority.
        """
        self._own_id = own_id
        self.suspects: set[NodeID] = set()
        # The nodes that have lost their manager, and look for another.
        self._stranded: set[NodeID] = set()
        # Until when nodes that have announced a departure may stay away.
        self._away_until: dict[NodeID, float] = {}
        self._timeout_seconds = timeout_seconds
        self._timeouts = Timeouts(timeout_seconds)
        self.heartbeat = self._timeouts.restart
        self._grace = Grace(now, timeout_seconds, len(view.nodes))
        self._presence: dict[NodeID, Presence] = {}
        self._orphan_at: dict[NodeID, float] = {}
        # No later than the first time in `_orphan_at`, which would take too long to find at each
        # event.
        self._next_orphan_at: float | None = None
        own = view.nodes.get(own_id)
        has_restarted = own is not None and own.absence is not None and own.absence.departure
        self.reconnect_until = self._grace.until + RECONNECT_SECONDS
        # The former nodes of a restored cluster are UNKNOWN, and are not waited for.
        self._reconnecting = {
            node.id
            for node in view.nodes
            if was_leaderless and node.status.state is not NodeState.UNKNOWN
        }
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
            if node.id == own_id:
                self._timeouts.extend(node.id, now + OWN_SECONDS)
            elif has_restarted:
                self._timeouts.extend(node.id, self.reconnect_until)
            if node.absence is not None:
                since = now - max(wall - node.absence.since, 0.0)
                self._note_departure(node.id, node.absence.departure, since)

    def presence_of(self, node_id: NodeID) -> Presence:
        """Return the state of a node."""
        return self._presence.get(node_id, Presence.UNKNOWN)

    def is_expected(self, node_id: NodeID) -> bool:
        """Tell whether a node has yet to register with this leader."""
        return self.presence_of(node_id) is Presence.EXPECTED

    def is_unheard_since(self, node_id: NodeID, since: float) -> bool:
        """Tell whether a node that is not DOWN has given no sign of life after some time."""
        presence = self.presence_of(node_id)
        is_open = presence in WATCHED or presence is Presence.FAILED
        return is_open and self._timeouts.heard_at.get(node_id, since) <= since

    def is_overdue(self, node_id: NodeID, now: float) -> bool:
        """Tell whether a node has been silent for half of its timeout."""
        return self.is_unheard_since(node_id, now - self._timeouts.find_timeout(node_id) / 2)

    def is_moving(self, node_id: NodeID) -> bool:
        """Tell whether a node is still within its time to find another manager."""
        if node_id in self.suspects or self.presence_of(node_id) not in WATCHED:
            return False
        return self.is_expected(node_id) or node_id in self._stranded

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
        self._timeout_seconds = seconds
        self._timeouts.set_timeout(seconds)
        self._grace.follow_timeout(now + TOLD_SECONDS_MAX, seconds)
        for node_id, presence in self._presence.items():
            if presence in {Presence.CONNECTED, Presence.DISCONNECTED}:
                self._timeouts.limit(node_id, now + TOLD_SECONDS_MAX + seconds)

    # --- events of one node ---

    def registered(
        self, node_id: NodeID, now: float, *, is_local: bool, departure: Departure | None = None
    ) -> None:
        """Record that a node has opened a session, in which it may announce a departure."""
        self.suspects.discard(node_id)
        self._stranded.discard(node_id)
        self._note_departure(node_id, departure, now)
        if self.presence_of(node_id) is Presence.EXPECTED:
            self._grace.returned(now)
        self._orphan_at.pop(node_id, None)
        if is_local:
            self._presence[node_id] = Presence.LOCAL
            self._timeouts.forget(node_id)
        else:
            self._presence[node_id] = Presence.CONNECTED
            self._timeouts.restart(node_id, now)

    def _note_departure(self, node_id: NodeID, departure: Departure | None, since: float) -> None:
        if departure is None:
            self._away_until.pop(node_id, None)
        elif departure is Departure.RESTART:
            # A daemon that starts at the last moment has the usual time to register.
            self._away_until[node_id] = since + RESTART_SECONDS + self._timeout_seconds
        else:
            self._away_until[node_id] = since

    def heard(self, node_id: NodeID, now: float) -> None:
        """End the extra time of a suspected node, and begin its timeout again."""
        self.suspects.discard(node_id)
        self._timeouts.restart(node_id, now)

    def stood_in(self, node_id: NodeID, now: float) -> bool:
        """Take a stand-in's heartbeat for its node's; return False unless that is restarting."""
        until = self._away_until.get(node_id, now)
        presence = self.presence_of(node_id)
        if now >= until or presence not in WATCHED:
            return False
        self.heard(node_id, now)
        self._timeouts.limit(node_id, until)
        return True

    def disconnected(self, node_id: NodeID, now: float) -> None:
        """Record that a node's session has ended; it may come back until its timeout is over."""
        if self.presence_of(node_id) is Presence.LOCAL:
            self._timeouts.restart(node_id, now)
            if node_id == self._own_id:
                self._timeouts.extend(node_id, now + OWN_SECONDS)
        self._presence[node_id] = Presence.DISCONNECTED

    def stranded(self, node_id: NodeID, until: float) -> None:
        """Give a disconnected node until then to come back, since its manager was lost."""
        if node_id not in self.suspects:
            self._stranded.add(node_id)
            self._timeouts.extend(node_id, until)

    def defer(self, node_id: NodeID, until: float) -> None:
        """Take back the failure of a node without a session, and find it again at a later time."""
        assert self._presence[node_id] is Presence.FAILED
        is_known = node_id in self._timeouts.heard_at
        self._presence[node_id] = Presence.DISCONNECTED if is_known else Presence.EXPECTED
        self.suspects.add(node_id)
        self._timeouts.extend(node_id, until)

    def hasten(self, node_id: NodeID, at: float) -> None:
        """Let the extra time of a suspected node end no later than at some time."""
        if node_id in self.suspects:
            self._timeouts.limit(node_id, at)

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
        self._timeouts.heard_at.pop(node_id, None)
        self._stranded.discard(node_id)
        self._away_until.pop(node_id, None)
        self.suspects.discard(node_id)

    def keep_only(self, view: View) -> None:
        """Forget all nodes that are not in the cluster any more."""
        for node_id in [node_id for node_id in self._presence if node_id not in view.nodes]:
            self.removed(node_id)

    # --- time ---

    def next_expiry(self) -> float | None:
        """Return when to call `expired` next (monotonic); None if no node has a timeout."""
        return self._timeouts.next_at()

    def expired(
        self,
        now: float,
        *,
        unreachable: Container[NodeID],
        registering: Container[NodeID],
        extra: Callable[[NodeID], float] = lambda _: 0.0,
    ) -> Expired:
        """Return the nodes that have failed since the last call.

        Args:
            now: seconds, monotonic.
            unreachable: managers with which the replicated log has no connection either. They get
                no extra time to register with a new leader.
            registering: nodes whose registration is being stored; they have not failed.
            extra: returns how many seconds a node gets beyond the fixed timeout.
        """
        silent: list[NodeID] = []
        missing: list[NodeID] = []
        suspected: list[NodeID] = []
        for node_id in self._timeouts.expired(now):
            is_expected = self._presence[node_id] is Presence.EXPECTED
            until = self._grace.until if is_expected else self._grace.returned_until
            if node_id in registering:
                self._timeouts.extend(node_id, now + RETRY_SECONDS)
            elif now < until and node_id not in unreachable:
                # The time to register was extended meanwhile, or the node is a manager that is up.
                self._timeouts.extend(node_id, until)
            elif node_id not in self.suspects and (end := self._end_of(node_id, now, extra)) > now:
                self.suspects.add(node_id)
                self._timeouts.extend(node_id, end)
                suspected.append(node_id)
            else:
                self._presence[node_id] = Presence.FAILED
                (missing if is_expected else silent).append(node_id)
        return Expired(tuple(silent), tuple(missing), tuple(suspected))

    def _end_of(self, node_id: NodeID, now: float, extra: Callable[[NodeID], float]) -> float:
        """Return when the extra time of a node ends whose fixed timeout is over now."""
        if (away_until := self._away_until.get(node_id)) is not None:
            return away_until
        is_reconnecting = node_id in self._reconnecting and self.is_expected(node_id)
        return max(now, self.reconnect_until if is_reconnecting else now) + extra(node_id)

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
        self._away_until.pop(node_id, None)
        self.suspects.discard(node_id)
        self._orphan_at[node_id] = orphan_at
        if self._next_orphan_at is None or orphan_at < self._next_orphan_at:
            self._next_orphan_at = orphan_at
