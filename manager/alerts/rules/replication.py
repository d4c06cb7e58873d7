"""The rule about replicated volumes. It is loaded once the cluster has one."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import Condition, Cover, choose_hold
from manager.alerts.health import is_away, is_in_maintenance
from manager.alerts.situation import Situation
from manager.replication import problems
from manager.store import View
from manager.store.replicated import list_mounted
from proto.objects import Node, ReplicatedVolume, Service, VolumeProblem
from proto.objects.alerts import CRITICAL, WARNING

_AFFECTS = {
    problems.UNAVAILABLE: "Its tasks wait.",
    problems.DEGRADED: "The loss of its owner could lose the volume.",
    problems.BEHIND: "A promotion of that copy would lose more writes, or need a person.",
    problems.FAILED: "That node does not follow the volume's changes.",
    problems.FULL: "Its tasks cannot write once it is full.",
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
