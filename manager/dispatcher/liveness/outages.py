"""Decides whether silent nodes have failed, or are part of an outage of the network. Pure.

When a node's timeout ends, nodes that were cut at the same moment have been silent for at least
half of theirs. So the leader can tell at once, and a single dead node waits for nothing.

The nodes that are missing then become members of the outage. Each is *held*: it keeps its tasks
until it is heard or its wait is over, however many of the others have returned.

An outage that took the managers' majority had no leader to see it. The next leader therefore holds
even a single node that it has not heard yet, for the rest of the wait.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from manager.dispatcher.events import ClusterFacts, HeldNodes, NodeFailures, Write
from manager.dispatcher.liveness.detector import Expired, FailureDetector
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import Node, NodeAvailability, NodeState
from proto.services.choices import OUTAGE_WAIT
from proto.sessions.spread import return_seconds

NODES_MIN = 2
"""So many nodes, and half of those besides the leader, make an outage."""

RECONNECT_SECONDS = 5.0
"""Added to the wait, so that a node whose link returns at the last moment has its next attempt."""

RECENT_SECONDS = 10.0
"""For so long a node that has failed alone counts towards an outage, which may take one by one."""

_UNDECIDED_SECONDS = 0.25
_NOT_BACK = "it went silent together with other nodes, and did not return in time"


class _Member(msgspec.Struct):
    """When a node was found missing, and when its wait began, both by the monotonic clock."""

    joined_at: float
    since: float


class Outages:
    """The members of outages during one leadership."""

    def __init__(self, detector: FailureDetector, facts: ClusterFacts, now: float) -> None:
        """Continue the waits that an earlier leader has begun."""
        self._detector = detector
        self._members = {
            node.id: _Member(now, now - max(facts.wall - node.absence.since, 0.0))
            for node in facts.view.nodes
            if node.absence is not None and node.is_held
        }
        self._failed_at: dict[NodeID, float] = {}
        self._unseen_until = float("-inf")
        if facts.cut_off_seconds and len(_list_others(facts)) >= NODES_MIN:
            rest = _compute_wait(facts.view) - facts.cut_off_seconds
            self._unseen_until = max(now + rest, detector.reconnect_until)

    def judge(
        self,
        expired: Expired,
        facts: ClusterFacts,
        now: float,
        is_excused: Callable[[NodeID], bool],
    ) -> tuple[Expired, list[Write]]:
        """Return the nodes that have expired on their own, and the writes for the others.

        Args:
            expired: what the detector has just found.
            facts: the facts about the cluster.
            now: seconds, monotonic.
            is_excused: tells whether a node's silence may be the fault of its manager.
        """
        failed = (*expired.silent, *expired.missing)
        due = (*failed, *expired.suspected)
        if not due:
            return expired, []
        view, detector, wait = facts.view, self._detector, _compute_wait(facts.view)
        self._members = {
            node_id: member
            for node_id, member in self._members.items()
            if detector.is_unheard_since(node_id, member.joined_at)
        }
        others = [n for n in due if n not in self._members and _is_unannounced(view.nodes.get(n))]
        undecided: set[NodeID] = set()
        if wait and others and not self._enrol_missing(facts, now, is_excused):
            undecided = set(others).intersection(failed)
        elif wait and now < self._unseen_until:
            for node_id in (n for n in others if detector.is_unheard_since(n, float("-inf"))):
                self._members.setdefault(node_id, _Member(now, self._unseen_until - wait))
        for node_id in sorted(undecided):
            detector.defer(node_id, now + _UNDECIDED_SECONDS)

        def select_own(node_ids: Iterable[NodeID]) -> tuple[NodeID, ...]:
            return tuple(n for n in node_ids if n not in self._members and n not in undecided)

        suspected = (*select_own(expired.suspected), *sorted(undecided))
        own = Expired(select_own(expired.silent), select_own(expired.missing), suspected)
        self._failed_at |= dict.fromkeys(set(select_own(others)).intersection(failed), now)
        return own, self._hold(due, frozenset(failed), facts, now)

    def follow_setting(self, view: View, now: float) -> None:
        """Judge the held nodes again, since the wait may have been changed."""
        for node_id, member in self._members.items():
            node = view.nodes.get(node_id)
            if node and node.is_lost and self._detector.is_unheard_since(node_id, member.joined_at):
                self._detector.hasten(node_id, now)

    def follow_node(self, node: Node, now: float) -> None:
        """End the wait for a node that was drained."""
        if node.is_held and node.is_lost and _is_drained(node):
            self._detector.hasten(node.id, now)

    def _enrol_missing(
        self, facts: ClusterFacts, now: float, is_excused: Callable[[NodeID], bool]
    ) -> bool:
        """Make the missing nodes members if they are enough; return False if that is still open.

        It is open while it depends on nodes that still have time to find another manager.
        """
        detector = self._detector
        nodes = _list_others(facts)
        self._failed_at = {n: at for n, at in self._failed_at.items() if now - at < RECENT_SECONDS}
        recent = filter(None, map(facts.view.nodes.get, self._failed_at))
        down = sum(node.status.state is NodeState.DOWN for node in recent)
        needed = max(NODES_MIN, (len(nodes) + down) / 2) - down
        missing = [n.id for n in nodes if _is_unannounced(n) and detector.is_overdue(n.id, now)]
        if len(missing) < needed:
            return True
        moving = sum(
            node_id not in self._members and (detector.is_moving(node_id) or is_excused(node_id))
            for node_id in missing
        )
        if len(missing) - moving < needed:
            return False
        for node_id in missing:
            self._members.setdefault(node_id, _Member(now, now))
        return True

    def _hold(
        self, due: Iterable[NodeID], failed: frozenset[NodeID], facts: ClusterFacts, now: float
    ) -> list[Write]:
        wait = _compute_wait(facts.view)
        held: dict[tuple[float, bool], list[NodeID]] = {}
        late = []
        for node_id in filter(self._members.__contains__, due):
            until, is_lost = self._members[node_id].since + wait, node_id in failed
            if is_lost and (until <= now or _is_drained(facts.view.nodes.get(node_id))):
                late.append(node_id)
                continue
            if is_lost:
                self._detector.defer(node_id, until)
            held.setdefault((until, is_lost), []).append(node_id)
        writes: list[Write] = [
            HeldNodes(tuple(node_ids), facts.wall + until - now, is_lost)
            for (until, is_lost), node_ids in held.items()
        ]
        return [*writes, NodeFailures(tuple(late), _NOT_BACK, is_outage=True)] if late else writes


def _list_others(facts: ClusterFacts) -> list[Node]:
    """Return the nodes besides the leader that are not known to be gone."""
    states = {NodeState.READY, NodeState.DISCONNECTED}
    return [n for n in facts.view.nodes if n.id != facts.own_id and n.status.state in states]


def _compute_wait(view: View) -> float:
    """Return for how long a member is held; 0 if the cluster does not wait."""
    if view.cluster is None:
        return 0.0
    seconds = OUTAGE_WAIT.of(view.cluster.spec.labels)
    return seconds and seconds + RECONNECT_SECONDS + return_seconds(len(view.nodes))


def _is_unannounced(node: Node | None) -> bool:
    if node is None or node.status.state is NodeState.UNKNOWN:
        return False
    return node.absence is None or node.absence.departure is None


def _is_drained(node: Node | None) -> bool:
    return node is not None and node.spec.availability is NodeAvailability.DRAIN
