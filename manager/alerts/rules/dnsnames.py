"""The rule about DNS names that follow the servers. It is loaded only in a cluster with some."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import Condition, choose_hold
from manager.alerts.situation import Situation
from manager.dnsnames.problems import list_problems


def find_stuck_names(situation: Situation) -> Iterator[Condition]:
    """Yield why names do not follow the servers."""
    for problem in list_problems(situation.view):
        yield Condition(
            rule="dns",
            identity=problem.name,
            subject=f"dns/{problem.name}".rstrip("/"),
            summary=problem.summary,
            affects="Visitors may be sent to a server that is down.",
            advice=problem.advice,
            hold_seconds=choose_hold(is_planned=False),
        )
