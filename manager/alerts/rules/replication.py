"""The rule about replicated volumes. It is loaded once the cluster has one."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import HOLD_SECONDS, PLANNED_SECONDS, Condition
from manager.alerts.situation import Situation
from manager.replication import problems
from proto.objects import ReplicatedVolume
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
            yield Condition(
                rule=problem.rule,
                identity=row.id,
                subject=f"volume/{row.name}",
                collection=row.collection,
                severity=CRITICAL if problem.rule == problems.UNAVAILABLE else WARNING,
                summary=problems.describe_problem(row, problem),
                affects=_AFFECTS[problem.rule],
                advice=problem.advice,
                hold_seconds=PLANNED_SECONDS if is_planned else HOLD_SECONDS,
            )
