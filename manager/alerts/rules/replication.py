"""The rules about replicated volumes. They are loaded once the cluster has one."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from manager.alerts.conditions import Condition, Cover, choose_hold
from manager.alerts.health import is_away, is_in_maintenance
from manager.alerts.situation import Situation
from manager.replication import problems
from manager.store import View
from manager.store.volumes.replicated.rows import list_mounted
from proto.monitoring.checks import some_of
from proto.objects import Alert, Node, ReplicatedVolume, Service, VolumeOperation, VolumeProblem
from proto.objects.alerts import CRITICAL, WARNING
from proto.objects.replication import PROMOTE

_AFFECTS = {
    problems.UNAVAILABLE: "Its tasks wait.",
    problems.DEGRADED: "The loss of its owner could lose the volume.",
    problems.BEHIND: "A promotion of that copy would lose more writes, or need a person.",
    problems.FAILED: "That node does not follow the volume's changes.",
    problems.FULL: "Its tasks cannot write once it is full.",
    problems.ROLLBACK_LOST: "swarm stack rollback --volumes cannot undo that update.",
}


def find_volume_problems(situation: Situation) -> Iterator[Condition]:
    """Yield the problems that the leader has written into the volumes' rows."""
    for row in situation.view.table(ReplicatedVolume):
        for problem in row.problems:
            # A first copy takes a while, and a node may reboot.
            is_planned = problem.rule == problems.DEGRADED
            absent = _list_absent_causes(situation.view, row, problem)
            is_planned = is_planned or (bool(absent) and all(map(is_in_maintenance, absent)))
            locked = [node.name for node in absent if node.id in situation.facts.locked]
            yield Condition(
                rule=problem.rule,
                identity=row.id,
                subject=f"volume/{row.name}",
                collection=row.collection,
                severity=CRITICAL if problem.rule == problems.UNAVAILABLE else WARNING,
                summary=problems.describe_problem(row, problem),
                affects=_AFFECTS[problem.rule],
                advice=f"Run swarm unlock on {locked[0]}." if locked else problem.advice,
                hold_seconds=choose_hold(is_planned=is_planned and not locked),
                cover=Cover.NODE if absent else Cover.NONE,
            )


def _list_absent_causes(view: View, row: ReplicatedVolume, problem: VolumeProblem) -> list[Node]:
    ids = {problems.UNAVAILABLE: (row.owner,), problems.DEGRADED: tuple(row.members)}
    return list(filter(is_away, filter(None, map(view.nodes.get, ids.get(problem.rule, ())))))


def lacks_volume(view: View, service: Service) -> bool:
    """Tell whether a service mounts a volume that is unavailable."""
    rows = list_mounted(view, service.spec.task)
    return any(problem.rule == problems.UNAVAILABLE for row in rows for problem in row.problems)


def describe_stranded_volumes(view: View, node: Node) -> tuple[str, str]:
    """Say which volumes wait for an absent owner, and what helps; "" if none does."""
    found = [
        (row, problem)
        for row in sorted(view.table(ReplicatedVolume), key=lambda row: row.name)
        for problem in row.problems
        if row.owner == node.id and problem.rule == problems.UNAVAILABLE
    ]
    if not found:
        return "", ""
    more = f" {len(found) - 1} more are unavailable: see swarm doctor." if found[1:] else ""
    return f"{problems.describe_problem(*found[0])}.{more}", found[0][1].advice


def _list_failovers(view: View) -> Iterator[tuple[ReplicatedVolume, VolumeOperation]]:
    """Yield the volumes that were promoted without a person, the latest promotion last."""
    for operation in sorted(view.table(VolumeOperation), key=lambda found: found.created_at):
        if operation.kind == PROMOTE and operation.loss_seconds and not operation.loss_seconds_max:
            rows = map(view.table(ReplicatedVolume).get, operation.serials)
            # The first volume stands for those that have failed over with it.
            if row := next((row for row in rows if row and not row.is_removed), None):
                yield row, operation


def _describe_loss(names: Iterable[str], seconds: float) -> str:
    volumes = some_of(sorted(set(names)))
    return f"The fail-over of {volumes} may have lost up to {math.ceil(seconds)} s of writes"


def describe_failovers(view: View, node: Node) -> str:
    """Say what the fail-overs from an absent node may have lost; "" if there were none."""
    found = [
        operation
        for _, operation in _list_failovers(view)
        if operation.source == node.id and operation.created_at >= node.away_since
    ]
    names = [name for operation in found for name in operation.names]
    return f"{_describe_loss(names, max(o.loss_seconds for o in found))}." if found else ""


def _is_told_with_node(view: View, operation: VolumeOperation) -> bool:
    """Tell whether the former owner's alert reports a fail-over, or is about to."""
    keys = {f"{rule}/{operation.source}" for rule in ("node-down", "manager-locked")}
    for alert in view.table(Alert):
        has_begun = alert.key in keys and alert.since <= operation.created_at
        if has_begun and operation.created_at <= (alert.resolved_at or math.inf):
            return operation.created_at <= alert.created_at
    node = view.nodes.get(operation.source)
    return node is not None and node.is_lost and node.away_since <= operation.created_at


def find_failovers(situation: Situation) -> Iterator[Condition]:
    """Yield the automatic fail-overs whose operations the state still has."""
    view = situation.view
    for row, operation in _list_failovers(view):
        yield Condition(
            rule="volume-failed-over",
            identity=row.id,
            subject=f"volume/{row.name}",
            collection=row.collection,
            summary=_describe_loss(operation.names, operation.loss_seconds),
            affects="Its tasks have started from a copy.",
            advice=f"Once the former owner is back, swarm volume snapshot ls {row.name} lists "
            "the lost writes, if any, as an unsent snapshot.",
            since=operation.created_at,
            items=(operation.id,),
            cover=Cover.NODE if _is_told_with_node(view, operation) else Cover.NONE,
        )
