"""Placing tasks on nodes: filters find the nodes that can take a task, a ranking picks the best.

A `TaskGroup` holds the waiting tasks of one version of one service. They share a spec, so the nodes
are filtered once for all of them. The ranking is Docker Swarm's spread strategy: the node with the
fewest tasks of the service, then with the fewest tasks in all, then with the lowest ID, so that the
same input always gives the same placements. If the service prefers to be spread over groups of
nodes, these come first (see `spread`). With `binpack` the nodes are filled one after the other
instead (see `packing`). Nodes that have rejected such tasks lately, or on which they keep failing,
come last, since others may have the image, or reach the registry. A task that no node can take gets
a `Refusal`, whose reason says how many nodes lack what; `docker service ps` shows it.
Source of rules and texts: swarmkit manager/scheduler (filter.go, scheduler.go).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from proto.ids import NodeID, TaskID
from proto.objects import GenericResource, Node, TaskSpec, WaitKind
from scheduler.constraints import attribute
from scheduler.emptiest import emptiest
from scheduler.filters import (
    NODE_UNAVAILABLE,
    Candidate,
    TaskGroup,
    constraints_of,
    first_refusal,
    has_platform,
    lasting_refusal,
    may_use_node,
)
from scheduler.fleet import Fleet
from scheduler.spread import grouped
from scheduler.usage import Usage


class NodeChoice(msgspec.Struct, frozen=True):
    """The decision that a task is placed on a node."""

    task_id: TaskID
    node_id: NodeID
    generic: tuple[GenericResource, ...] = ()
    """The user-defined resources that the task gets there."""


class Refusal(msgspec.Struct, frozen=True):
    """The decision that no node can take a task now; users are shown the `reason`."""

    task_id: TaskID
    reason: str
    kind: WaitKind = WaitKind.NODE


Decision = NodeChoice | Refusal


def place(group: TaskGroup, fleet: Fleet, usage: Usage) -> list[Decision]:
    """Place the tasks of a group, and return one decision for each, in the group's order.

    Args:
        group: the waiting tasks.
        fleet: all nodes of the cluster.
        usage: what the tasks that are already placed take of the nodes.
    """
    suitable = fleet.suitable(group.spec)
    if suitable.message:
        return [Refusal(task_id, suitable.message) for task_id in group.task_ids]
    refusals: list[str] = []

    def choose(candidate: Candidate) -> bool:
        reason = candidate.refuses(group)
        if reason is None:
            candidate.take(group)
            return True
        refusals.append(reason)
        return False

    if group.spec.placement.spread_preferences or group.is_packed:
        some = (Candidate(node, usage, group) for node in suitable.nodes.values())
        tree = grouped((one, groups_of(group.spec, one.node)) for one in some)
        nodes = iter(lambda: tree.next(choose), None)
    else:
        nodes = emptiest(group, suitable.nodes, fleet.ids, usage, choose)
    decisions: list[Decision] = [
        NodeChoice(task_id, chosen.node.id, chosen.assigned)
        for task_id, chosen in zip(group.task_ids, nodes, strict=False)
    ]
    left = group.task_ids[len(decisions) :]
    if left:
        # They have the same spec, so no node can take any of them.
        for node in fleet.all:
            if (lasting := suitable.others.get(node.id)) is not None:
                one = Candidate(node, usage, group)
                refusals.append(first_refusal(one, group, lasting) or lasting)
        reason = _explain(Counter(refusals))
        decisions += [Refusal(task_id, reason) for task_id in left]
    return decisions


def groups_of(spec: TaskSpec, node: Node) -> tuple[str, ...]:
    """Return a node's value for each placement preference; "" for what it does not have."""
    return tuple(attribute(node, key) or "" for key in spec.placement.spread_preferences)


def confirm(
    group: TaskGroup, node_ids: Sequence[NodeID], nodes: Mapping[NodeID, Node], usage: Usage
) -> list[Decision]:
    """Decide whether each task can be placed on the one node that it is meant for.

    The tasks of a global service are of this kind.

    Args:
        group: the waiting tasks.
        node_ids: the node of each task, in the group's order.
        nodes: all nodes of the cluster.
        usage: what the tasks that are already placed take of the nodes.
    """
    decisions: list[Decision] = []
    constraints, message = constraints_of(group.spec)
    for task_id, node_id in zip(group.task_ids, node_ids, strict=True):
        node = nodes.get(node_id)
        reason: str | None = NODE_UNAVAILABLE
        if node is not None:
            one = Candidate(node, usage, group)
            reason = first_refusal(one, group, lasting_refusal(node, group.spec, constraints))
            if not message and reason is None:
                one.take(group)
                decisions.append(NodeChoice(task_id, node_id, one.assigned))
                continue
        decisions.append(Refusal(task_id, message or _explain(Counter((reason or "",)))))
    return decisions


def eligible(spec: TaskSpec, nodes: Iterable[Node]) -> list[NodeID]:
    """List the nodes on which a global service runs a task, in the order given.

    These nodes are ready and active, satisfy the constraints and have a platform that the service
    supports. Resources and ports are checked by `confirm`: if a node lacks them, the task for that
    node waits, and its status says why.
    """
    constraints, message = constraints_of(spec)
    if message:
        return []
    return [node.id for node in nodes if lasting_refusal(node, spec, constraints) is None]


def has_eligible(spec: TaskSpec, nodes: Iterable[Node]) -> bool:
    """Tell whether `eligible` would list any node; this stops at the first."""
    constraints, message = constraints_of(spec)
    return not message and any(lasting_refusal(node, spec, constraints) is None for node in nodes)


def meets_constraints(spec: TaskSpec, node: Node) -> bool:
    """Tell whether a node satisfies all constraints of a task's spec, and its author may use it."""
    constraints, message = constraints_of(spec)
    is_met = not message and all(constraint.matches(node) for constraint in constraints)
    return is_met and may_use_node(spec, node)


def suits(spec: TaskSpec, node: Node) -> bool:
    """Tell whether a node satisfies the constraints and has a platform that the spec supports.

    The node's state and availability do not matter here.
    """
    return meets_constraints(spec, node) and has_platform(spec, node)


def _explain(reasons: Counter[str]) -> str:
    """Write the reason of a refusal: `no suitable node (… on 2 nodes; … on 1 node)`."""
    if not reasons:
        return "no suitable node (the cluster has no nodes)"
    parts = []
    for reason, count in sorted(reasons.items(), key=lambda item: (-item[1], item[0])):
        plural = "s" if count > 1 else ""
        if reason == NODE_UNAVAILABLE:
            parts.append(f"{count} node{plural} not available for new tasks")
        else:
            parts.append(f"{reason} on {count} node{plural}")
    return f"no suitable node ({'; '.join(parts)})"
