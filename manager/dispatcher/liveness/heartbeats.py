"""Heartbeats and their timeouts. Pure.

A leader gets thousands of heartbeats in a second, so a heartbeat only sets one time in a
dictionary. The timeouts are kept in a timer wheel: each node is in a bucket for the sixteenth of a
second in which its timeout would end. When that time has come, the nodes that sent a heartbeat
since are moved to a later bucket, and the others have timed out. `detector` decides what that means
for a node.
"""

from __future__ import annotations

import random
import zlib

import msgspec

from nodeport.access.rate_limit import Rate
from proto.ids import NodeID
from proto.objects import NANOSECONDS, ClusterSpec
from proto.sessions.spread import return_seconds, spread_seconds

BUCKET_SECONDS = 1 / 16

REGISTRATIONS_BURST = 20
REGISTRATIONS_PER_SECOND = 2.0
"""How many times a node may register in quick succession. Each rotation of the root takes two."""
GRACE_FACTOR = 2.0
GRACE_SECONDS_MAX = 60.0
HEARTBEAT_SECONDS_MIN = 0.1
JITTER = 0.1


class HeartbeatSettings(msgspec.Struct, frozen=True):
    """How often nodes send heartbeats, and when a node has failed.

    Attributes:
        period_seconds: the time between two heartbeats of a node.
        timeout_seconds: the time since a node's last heartbeat after which it has failed.
    """

    period_seconds: float = 1.0
    timeout_seconds: float = 3.0

    @classmethod
    def of(cls, spec: ClusterSpec) -> HeartbeatSettings:
        """Return the settings in a cluster's spec."""
        period = max(spec.dispatcher_heartbeat_ns / NANOSECONDS, HEARTBEAT_SECONDS_MIN)
        return cls(period, period * max(spec.dispatcher_heartbeats_missed_max, 1))

    def registrations(self) -> Rate:
        """Return how often a node may register.

        A node that is refused because of this may register again long before its timeout is over.
        With SwarmKit's limit of three times in 8 s, a healthy node whose certificate changes often
        would fail. Long heartbeats are no reason for a lower rate: changes would take minutes.
        """
        per_second = max(REGISTRATIONS_PER_SECOND, 6 / self.timeout_seconds)
        return Rate(burst=REGISTRATIONS_BURST, per_second=per_second)

    def of_node(self, node_id: NodeID) -> float:
        """Return a node's period. Every leader finds the same, and so need not tell the node."""
        return self.period_seconds * (
            1 - JITTER + 2 * JITTER * zlib.crc32(node_id.encode()) / 2**32
        )

    def drawn(self, rng: random.Random) -> float:
        """Draw the period for one node, so that the heartbeats of all nodes are spread out."""
        return self.period_seconds * rng.uniform(1 - JITTER, 1 + JITTER)


class Timeouts:
    """The timeouts of nodes: for each, the time by which it has to send a heartbeat."""

    def __init__(self, timeout_seconds: float) -> None:
        """Begin without any node."""
        self._timeout_seconds = timeout_seconds
        self._until: dict[NodeID, float] = {}
        self.heard_at: dict[NodeID, float] = {}
        self._stretches: dict[NodeID, int] = {}
        self._places: dict[NodeID, int] = {}
        self._wheel: dict[int, list[NodeID]] = {}

    def __len__(self) -> int:
        return len(self._until)

    def __contains__(self, node_id: NodeID) -> bool:
        return node_id in self._until

    def set_timeout(self, seconds: float) -> None:
        """Change the timeout of each node, from its next heartbeat on."""
        self._timeout_seconds = seconds

    def find_timeout(self, node_id: NodeID) -> float:
        """Return the length of the timeout that a node's last heartbeat has started."""
        return self._timeout_seconds * self._stretches.get(node_id, 1)

    def restart(self, node_id: NodeID, now: float, stretch: int = 1) -> None:
        """Restart a node's timeout after a heartbeat; `stretch` is the factor on its period."""
        until = now + self._timeout_seconds * stretch
        self._stretches[node_id] = stretch
        self._until[node_id] = until
        self.heard_at[node_id] = now
        # Mostly the node is in an earlier bucket already, and is moved on when that is due.
        place = self._places.get(node_id)
        if place is None or until < place * BUCKET_SECONDS:
            self._place(node_id, until)

    def extend(self, node_id: NodeID, until: float) -> None:
        """Let a node's timeout end at `until`, unless it ends later already."""
        if until > self._until.get(node_id, until - 1):
            self._until[node_id] = until
            if node_id not in self._places:
                self._place(node_id, until)

    def limit(self, node_id: NodeID, until: float) -> None:
        """Let a node's timeout end at `until`, if it would end later."""
        if until < self._until.get(node_id, until):
            self._until[node_id] = until
            if until < self._places[node_id] * BUCKET_SECONDS:
                self._place(node_id, until)

    def forget(self, node_id: NodeID) -> None:
        """Delete a node's timeout."""
        self._until.pop(node_id, None)
        self._places.pop(node_id, None)
        self._stretches.pop(node_id, None)

    def next_at(self) -> float | None:
        """Return when to call `expired` next; None if no node has a timeout."""
        if not self._until:
            return None
        return (min(self._wheel) + 1) * BUCKET_SECONDS

    def expired(self, now: float) -> list[NodeID]:
        """Return the nodes that have timed out, and delete their timeouts."""
        expired: list[NodeID] = []
        current = int(now / BUCKET_SECONDS)
        for bucket in sorted(bucket for bucket in self._wheel if bucket < current):
            for node_id in self._wheel.pop(bucket):
                if self._places.get(node_id) != bucket:
                    continue  # It was forgotten or moved since.
                until = self._until[node_id]
                if until > now:
                    self._place(node_id, until)
                else:
                    self.forget(node_id)
                    expired.append(node_id)
        return expired

    def check(self) -> None:
        """Verify that each node with a timeout is in one bucket, which is not too late."""
        assert self._until.keys() == self._places.keys()
        for node_id, bucket in self._places.items():
            assert node_id in self._wheel[bucket], node_id
            assert bucket <= int(self._until[node_id] / BUCKET_SECONDS), node_id

    def _place(self, node_id: NodeID, until: float) -> None:
        bucket = int(until / BUCKET_SECONDS)
        self._places[node_id] = bucket
        self._wheel.setdefault(bucket, []).append(node_id)


class Grace:
    """The time that nodes have to register with a new leader.

    It is twice the timeout of heartbeats, and is extended while nodes keep registering. So a leader
    with which thousands of nodes register does not mark the last of them as failed.
    Nodes of a large cluster spread their attempts, so it has room for two of those besides.

    Attributes:
        until: when it ends.
    """

    def __init__(self, now: float, timeout_seconds: float, nodes: int = 0) -> None:
        """Begin at the start of a leadership over so many nodes."""
        self._nodes = nodes
        self._spread_seconds = spread_seconds(nodes)
        attempts = return_seconds(nodes)
        self._timeout_seconds = timeout_seconds + attempts
        self._latest = now + max(GRACE_SECONDS_MAX, GRACE_FACTOR * timeout_seconds) + 4 * attempts
        self.until = now + GRACE_FACTOR * timeout_seconds + attempts

    @property
    def returned_until(self) -> float:
        """When the time ends for nodes that have registered; a small cluster has none for them.

        While hundreds of others register, a heartbeat may be late, and each node taken for dead
        adds to the load. One that loses its session then has to wait for another turn.
        """
        return self.until - self._spread_seconds if self._spread_seconds else float("-inf")

    def follow_timeout(self, now: float, timeout_seconds: float) -> None:
        """End no later than the grace of a leadership that begins now with another timeout."""
        other = Grace(now, timeout_seconds, self._nodes)
        self.until, self._latest = min(self.until, other.until), min(self._latest, other._latest)

    def returned(self, now: float) -> None:
        """Record that a node has registered; the others have at least one timeout more from now."""
        if now < self.until:
            self.until = min(self._latest, max(self.until, now + self._timeout_seconds))
