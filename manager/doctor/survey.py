"""Decides which nodes probe each other, and which nodes are unreachable. Pure.

A pair of nodes is *broken* when several rounds in a row have failed in which both took part. Of
each broken pair one node is marked as unreachable: the nodes are ranked, and each is kept unless it
is broken with one that was kept before. So the first node is never marked.

Only the marks are stored. A new leader keeps them until its own probes say otherwise.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from manager.doctor.addresses import (
    Cause,
    describe_node,
    describe_ports,
    explain_address,
    explain_pair,
)
from manager.store import View
from manager.store.peers import describe_peer
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.monitoring.checks import some_of
from proto.networking.encryption import has_lost_tunnel
from proto.networking.examination import PathReport
from proto.objects import Node, NodeAvailability, NodeRole, NodeState, Unreachable

MISSES_MAX = 4
"""After so many failed rounds a pair is broken. They outlast a repeated WireGuard handshake."""
DOUBT_SECONDS = 1.0
"""The pause between the rounds of a node that is new, or has just missed probes."""
ROUTINE_SECONDS = 15.0
"""The pause between the rounds of other nodes. It grows beyond `WITNESSES_MAX` nodes."""
UNTESTED_SECONDS_MAX = 20.0
"""A new node that gives no clear result in this time counts as reachable."""
WITNESSES_MAX = 32
"""With how many others a node is tested."""
TESTED_MAX = 200
"""How many nodes are tested in one round."""
_SESSION_SECONDS = 0.1
"""The wait before a node's first round: its session opens only after it is stored as ready."""

Round = Mapping[NodeID, frozenset[NodeID]]
"""For each node, the peers with which it exchanges probes."""
Marks = dict[NodeID, Unreachable | None]


class Survey:
    """What the probes have shown while this manager leads."""

    def __init__(self) -> None:
        """Begin without results."""
        # The failed rounds in a row, by both nodes of a pair; 0 if the last one has passed.
        self._misses: dict[NodeID, dict[NodeID, int]] = {}
        self._due: dict[NodeID, float] = {}
        self._new_since: dict[NodeID, float] = {}
        self._addresses: dict[NodeID, str] = {}

    def plan_round(self, view: View, now: float) -> Round:
        """Return the probes that are due; none if fewer than two nodes can take part."""
        self._forget_changed(view)
        nodes = sorted(filter(_can_probe, view.nodes), key=lambda n: (_is_marked(n), _seniority(n)))
        self._new_since = {n.id: self._new_since.get(n.id, now) for n in nodes if _is_new(n)}
        first = now + _SESSION_SECONDS
        is_alone = len(nodes) == 1 and not self._new_since
        self._due = {node.id: self._due.get(node.id, first) for node in nodes if not is_alone}
        due = sorted((n not in self._new_since, at, n) for n, at in self._due.items() if at <= now)
        peers: dict[NodeID, set[NodeID]] = {}
        routine = ROUTINE_SECONDS * max(1, len(nodes) // WITNESSES_MAX)
        for *_, node_id in due[:TESTED_MAX]:
            # Nodes become due together, so that a quiet cluster needs one round for all.
            self._due[node_id] = (now // routine + 1) * routine
            witnesses = {witness.id for witness in nodes[:WITNESSES_MAX]}
            # A failure stands until the same pair is tested again.
            witnesses.update(n for n in self._list_failing(node_id) if n in self._due)
            for witness in witnesses - {node_id}:
                peers.setdefault(node_id, set()).add(witness)
                peers.setdefault(witness, set()).add(node_id)
        return {node_id: frozenset(peers[node_id]) for node_id in sorted(peers)}

    def record_round(self, asked: Round, reports: Mapping[NodeID, PathReport], now: float) -> None:
        """Count the results; `reports` lacks the nodes that have not answered in time."""
        for node_id, report in reports.items():
            for peer in asked[node_id] & reports.keys():
                other, misses = reports[peer], self._misses.setdefault(node_id, {})
                if peer in report.heard and node_id in other.heard:
                    misses[peer] = 0
                elif report.knows(peer) and other.knows(node_id):
                    misses[peer] = min(misses.get(peer, 0) + 1, MISSES_MAX)
                    if misses[peer] < MISSES_MAX:
                        self._due[node_id] = now + DOUBT_SECONDS
        self._due |= dict.fromkeys(self._new_since.keys() & asked.keys(), now + DOUBT_SECONDS)

    def find_next_round(self) -> float | None:
        """Return when the next round is due; None if only a change of the nodes can cause one."""
        return min(self._due.values(), default=None)

    def judge(self, view: View, now: float) -> Marks:
        """Return the marks that have to change."""
        marks: Marks = {}
        kept: dict[NodeID, Node] = {}
        nodes = (node for node in view.nodes if not node.is_lost)
        for node in sorted(nodes, key=lambda node: self._rank(view, node)):
            misses = {n: count for n, count in self._misses.get(node.id, {}).items() if n in kept}
            broken = [kept[n] for n in sorted(misses) if misses[n] == MISSES_MAX]
            has_passed = bool(misses) and not any(misses.values())
            is_overdue = now - self._new_since.get(node.id, now) >= UNTESTED_SECONDS_MAX
            mark = node.unreachable
            if broken:
                mark = _describe_mark(view, node, broken)
            elif mark is None or has_passed or is_overdue or not kept:
                mark, kept[node.id] = None, node
            if mark != node.unreachable:
                marks[node.id] = mark
        return marks

    def _rank(self, view: View, node: Node) -> tuple[object, ...]:
        """Prefer the nodes that are in use, then those that reach most of their peers."""
        failing = len(self._list_failing(node.id)) / (len(self._misses.get(node.id, ())) or 1)
        is_idle = node.spec.availability is not NodeAvailability.ACTIVE
        is_keyless = has_lost_tunnel(describe_peer(view, node))
        return is_keyless, _is_marked(node), failing, is_idle, _seniority(node)

    def _list_failing(self, node_id: NodeID) -> list[NodeID]:
        return [peer for peer, count in self._misses.get(node_id, {}).items() if count]

    def _forget_changed(self, view: View) -> None:
        """Drop the results of nodes that are lost or removed, or have another address."""
        addresses = {node.id: node.data_path_address for node in view.nodes if not node.is_lost}
        for node_id, _ in self._addresses.items() - addresses.items():
            self._due.pop(node_id, None)
            for peer in self._misses.pop(node_id, ()):
                self._misses.get(peer, {}).pop(node_id, None)
        self._addresses = addresses


def _can_probe(node: Node) -> bool:
    is_current = node.description.engine.feature_level >= FEATURE_LEVEL
    return is_current and node.status.state is NodeState.READY


def _is_marked(node: Node) -> bool:
    return node.unreachable is not None


def _is_new(node: Node) -> bool:
    return node.unreachable is not None and not node.is_unreachable


def _seniority(node: Node) -> tuple[bool, float, NodeID]:
    return node.role is not NodeRole.MANAGER, node.created_at, node.id


def _describe_mark(view: View, node: Node, peers: Sequence[Node]) -> Unreachable:
    own, others = describe_node(view, node), [describe_node(view, peer) for peer in peers]
    ports = describe_ports(
        view.require_cluster().data_path_port, ((own, other) for other in others)
    )
    cause = explain_address(own, ports) or explain_pair(own, others[0])
    cause = cause or Cause(
        "port",
        f"No container traffic passes between {own.label} and "
        f"{some_of(sorted(other.label for other in others))}.",
        f"Allow {ports} between these nodes, in their firewalls and in any in between.",
    )
    return Unreachable(problem=cause.problem, remedy=cause.remedy)
