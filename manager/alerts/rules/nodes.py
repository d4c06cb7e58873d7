"""Rules about nodes: down, locked, short of disk space, and the quorum."""

from __future__ import annotations

from collections.abc import Iterator

from gotext.durations import human_duration
from gotext.units import binary_size
from manager.alerts.conditions import HOLD_SECONDS, Condition, Cover, choose_hold
from manager.alerts.health import Health, is_away, is_in_maintenance
from manager.alerts.rules.problems import list_effects
from manager.alerts.situation import Facts, Situation
from manager.doctor.cluster import describe_node_removal, names_of, quorum_checks
from manager.health.related import list_related
from proto.monitoring.checks import Check, some_of
from proto.objects import DiskState, DiskStatus, Node, ReplicatedVolume
from proto.objects.alerts import CRITICAL, WARNING


def _judge_quorum(facts: Facts) -> Check:
    return next(quorum_checks(len(facts.voters - facts.unreachable), len(facts.voters)))


def _describe_volumes(situation: Situation, node: Node) -> tuple[str, str]:
    if not len(situation.view.table(ReplicatedVolume)):
        return "", ""
    from manager.alerts.rules import replication  # noqa: PLC0415 -- only with such volumes

    stranded, remedy = replication.describe_stranded_volumes(situation.view, node)
    return f"{stranded} {replication.describe_failovers(situation.view, node)}".strip(), remedy


def _list_dependents(situation: Situation, hit: list[Health]) -> dict[str, str]:
    """Return the names of the other services that are down and may need these, by ID."""
    view, ids = situation.view, {row.service.id for row in hit} & situation.down
    others = filter(None, map(view.services.get, situation.down - ids if ids else ()))
    return {row.id: row.spec.name for row in others if ids & list_related(view, row)}


def _describe_effects(situation: Situation, node: Node, hit: list[Health]) -> str:
    """Say in one text what would otherwise be an alert for each service and route."""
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
    reported, now = situation.open_alerts, situation.now
    for node in situation.view.nodes:
        if not node.is_lost:
            continue
        name, is_locked = node.name or node.id, node.id in situation.facts.locked
        hit = [row for row in situation.unhealthy if any(n.id == node.id for n in row.absent_nodes)]
        is_site_down = any(row.is_site_down for row in hit)
        hold = choose_hold(is_planned=is_in_maintenance(node), is_site_down=is_site_down)
        due_at = node.away_since + hold
        affects = _describe_effects(situation, node, hit)
        if dependents := _list_dependents(situation, hit):
            affects += f" Also down: {some_of(sorted(dependents.values()))}."
        volumes, remedy = _describe_volumes(situation, node)
        remedy = remedy or describe_node_removal(node, name)
        affects = f"{affects} {volumes}".rstrip()
        yield Condition(
            rule="node-down",
            identity=node.id,
            subject=f"node/{name}",
            severity=CRITICAL,
            summary=f"Node {name} is down"
            + (f": {node.status.message}" * bool(node.status.message)),
            affects=affects,
            advice=f"Check the machine and its swarmd. {remedy}",
            since=node.away_since,
            due_at=due_at,
            # An unlocked manager has yet to register, and a new leader to find that it is locked.
            hold_seconds=HOLD_SECONDS if f"manager-locked/{node.id}" in reported else 0.0,
            cover=Cover.OTHER if is_locked else Cover.NONE,
            items=list_effects(reported.get(f"node-down/{node.id}"), dependents, now),
            has_quiet_items=True,
        )
        if is_locked:
            # Unlike a reboot, this does not end by itself.
            if volumes or any(row.service.id in situation.down for row in hit):
                due_at = node.away_since + HOLD_SECONDS
            yield Condition(
                rule="manager-locked",
                identity=node.id,
                subject=f"node/{name}",
                severity=CRITICAL,
                summary=f"Manager {name} is locked",
                affects=affects,
                advice=f"Run swarm unlock on {name}.",
                since=node.away_since,
                due_at=due_at,
                items=list_effects(reported.get(f"manager-locked/{node.id}"), dependents, now),
                has_quiet_items=True,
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
