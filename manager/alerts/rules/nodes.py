"""Rules about nodes: down, locked, short of disk space, and the quorum."""

from __future__ import annotations

from collections.abc import Iterator

from gotext.durations import human_duration
from gotext.units import binary_size
from manager.alerts.conditions import HOLD_SECONDS, Condition, Cover, choose_hold
from manager.alerts.health import is_away, is_in_maintenance
from manager.alerts.situation import Facts, Situation
from manager.doctor.cluster import describe_node_removal, names_of, quorum_checks
from proto.checks import Check, some_of
from proto.objects import Alert, DiskState, DiskStatus, Node, NodeState
from proto.objects.alerts import CRITICAL, WARNING


def _judge_quorum(facts: Facts) -> Check:
    return next(quorum_checks(len(facts.voters - facts.unreachable), len(facts.voters)))


def _describe_effects(situation: Situation, node: Node) -> str:
    """Say in one text what would otherwise be an alert for each service and route."""
    hit = [row for row in situation.unhealthy if any(n.id == node.id for n in row.absent_nodes)]
    parts = []
    if routes := sorted({route for row in hit for route in row.dark_routes}):
        parts.append(f"Routes without a healthy task: {some_of(routes)}.")
    if hit:
        names = sorted(row.service.spec.name for row in hit)
        parts.append(f"Services that lack tasks: {some_of(names)}.")
    else:
        parts.append("No service lacks a task because of it.")
    if node.id in situation.facts.unreachable:
        parts.append(_judge_quorum(situation.facts).what)
    return " ".join(parts)


def find_absent_nodes(situation: Situation) -> Iterator[Condition]:
    """Yield the nodes that are down, and the managers among them that are locked."""
    alerts = situation.view.table(Alert)
    reported = {row.key for row in alerts if row.rule == "manager-locked" and not row.resolved_at}
    for node in situation.view.nodes:
        if node.status.state is not NodeState.DOWN:
            continue
        name, is_locked = node.name or node.id, node.id in situation.facts.locked
        due_at = node.down_since + choose_hold(is_planned=is_in_maintenance(node))
        affects = _describe_effects(situation, node)
        yield Condition(
            rule="node-down",
            identity=node.id,
            subject=f"node/{name}",
            severity=CRITICAL,
            summary=f"Node {name} is down"
            + (f": {node.status.message}" * bool(node.status.message)),
            affects=affects,
            advice=f"Check the machine and its swarmd. {describe_node_removal(node, name)}",
            since=node.down_since,
            due_at=due_at,
            # An unlocked manager has yet to register, and a new leader to find that it is locked.
            hold_seconds=HOLD_SECONDS if f"manager-locked/{node.id}" in reported else 0.0,
            cover=Cover.OTHER if is_locked else Cover.NONE,
        )
        if is_locked:
            yield Condition(
                rule="manager-locked",
                identity=node.id,
                subject=f"node/{name}",
                severity=CRITICAL,
                summary=f"Manager {name} is locked",
                affects=affects,
                advice=f"Run swarm unlock on {name}.",
                since=node.down_since,
                due_at=due_at,
            )


def find_endangered_quorum(situation: Situation) -> Iterator[Condition]:
    """Yield the quorum if one more failure loses it, and a manager has failed already."""
    facts = situation.facts
    if not facts.unreachable or (check := _judge_quorum(facts)).grade != "failure":
        return
    nodes = list(filter(None, map(situation.view.nodes.get, facts.unreachable)))
    yield Condition(
        rule="quorum-at-risk",
        identity="cluster",
        subject="quorum",
        severity=CRITICAL,
        summary=f"The leader cannot reach {some_of(names_of(nodes))}",
        affects=check.what,
        advice=check.remedy,
        hold_seconds=HOLD_SECONDS,
        cover=Cover.OTHER if all(map(is_away, nodes)) else Cover.NONE,
    )


def find_full_disks(situation: Situation) -> Iterator[Condition]:
    """Yield the disks that their nodes have judged to be full, low or filling."""
    for node in situation.view.nodes:
        if (disk := node.description.disk) is None:
            continue
        name, is_full = node.name or node.id, disk.state is DiskState.FULL
        effect = "Builds and uploads fail there" + ("." if is_full else " once it is full.")
        yield Condition(
            rule="disk",
            identity=node.id,
            subject=f"node/{name}",
            severity=CRITICAL if is_full else WARNING,
            summary=f"The disk of node {name} {_describe_disk(disk)}",
            affects=effect + (f" Largest items: {disk.largest}." if disk.largest else ""),
            advice=f"Run swarm system df --node {name}, and remove data or enlarge the disk.",
            cover=Cover.OTHER if is_away(node) else Cover.NONE,
        )


def _describe_disk(disk: DiskStatus) -> str:
    if disk.state is DiskState.FILLING:
        what = f"will be full in {human_duration(disk.seconds_until_full or 0).lower()}"
    else:
        what = "is full" if disk.state is DiskState.FULL else "is nearly full"
    if disk.lacks_inodes:
        return f"{what}: it has too many files"
    return f"{what}: {binary_size(disk.free_bytes)} of {binary_size(disk.total_bytes)} are free"
