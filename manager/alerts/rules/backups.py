"""The rule about backups to a target. It is loaded once the cluster has one."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import PLANNED_SECONDS, Condition, Cover
from manager.alerts.situation import Situation
from manager.backups import problems
from manager.store.backup_sets import is_isolated
from proto.objects import NodeState
from proto.objects.alerts import CRITICAL, TAKEOVER_RULE, WARNING

# A cluster that was off catches up, and a new volume is found within seconds.
TAKEOVER_SECONDS = 3600.0
_HELD = frozenset({problems.LATE, problems.UNLISTED, problems.AWAITED, problems.SAME_DISK})


def find_backup_problems(situation: Situation) -> Iterator[Condition]:
    """Yield the backups that have failed, are late or inconsistent, or do not verify."""
    if (paused := problems.describe_pause(situation.view)) and not is_isolated(situation.view):
        yield Condition(
            rule=TAKEOVER_RULE,
            identity="cluster",
            subject="backup",
            summary="A restored cluster has not taken over from its original",
            affects=paused,
            advice=problems.TAKEOVER_ADVICE,
            hold_seconds=TAKEOVER_SECONDS,
        )
    for problem in problems.find_problems(situation.view, situation.now):
        node = situation.view.nodes.get(problem.node_id)
        is_damaged = problem.rule == problems.UNVERIFIED
        is_down = node is not None and node.status.state is NodeState.DOWN
        yield Condition(
            rule=problem.rule,
            identity=problem.identity,
            subject=problem.subject,
            collection=problem.collection,
            severity=CRITICAL if is_damaged else WARNING,
            summary=problem.summary,
            affects=problem.affects,
            advice=problem.advice,
            hold_seconds=PLANNED_SECONDS if problem.rule in _HELD else 0.0,
            cover=Cover.NODE if is_down and not is_damaged else Cover.NONE,
        )
