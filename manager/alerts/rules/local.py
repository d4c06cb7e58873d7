"""The rules that each manager applies itself, since they hold when no alert can be stored."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from manager.alerts.conditions import HOLD_SECONDS, Condition, choose_hold
from manager.alerts.health import is_in_maintenance
from manager.alerts.situation import Facts
from manager.doctor.cluster import names_of
from manager.store import View
from proto.ids import NodeID
from proto.monitoring.checks import some_of
from proto.objects.alerts import CRITICAL

STALL_SECONDS = 4.0
"""An election or a commit that takes longer begins the hold of a lost quorum."""

_FROZEN = "Running tasks go on, but nothing can be changed and no task is replaced."


class Standing(NamedTuple):
    """What a manager knows about itself.

    Attributes:
        has_lost_quorum: whether it hears too few managers, or no change is committed anyway.
        disk_error: why its log takes no entries.
        is_leader: whether it leads in vain. One that was just elected may be ending the outage.
    """

    node_id: NodeID
    has_lost_quorum: bool = False
    disk_error: str = ""
    is_leader: bool = False


class Progress:
    """Notices a Raft log that stands still, as when the managers that respond cannot write."""

    def __init__(self, now: float) -> None:
        """Begin at `now`, in monotonic seconds."""
        self._applied = 0
        self._moved_at = now
        self._proposed_at = math.inf

    def observe(self, now: float, *, has_leader: bool, applied: int, proposed: int) -> bool:
        """Tell whether there has been no leader, or no commit of its proposals, for some time.

        Args:
            now: monotonic seconds.
            has_leader: whether this manager knows a leader.
            applied: the index of the last entry that it has applied.
            proposed: the index of the last entry in its log if it leads; otherwise 0.
        """
        if applied != self._applied or (has_leader and proposed <= applied):
            self._applied, self._moved_at, self._proposed_at = applied, now, math.inf
        if proposed > applied:
            self._proposed_at = min(self._proposed_at, now)
        return now - self._moved_at >= STALL_SECONDS

    def has_led_in_vain(self, now: float) -> bool:
        """Tell whether this manager led some time ago, and nothing has been committed since."""
        return now - self._proposed_at >= STALL_SECONDS


def find_local_problems(view: View, facts: Facts, standing: Standing) -> Iterator[Condition]:
    """Yield a lost quorum, and a disk that does not take the cluster's state."""
    node = view.nodes.get(standing.node_id)
    if node is None:
        return
    is_alone = len(facts.voters) <= 1
    if standing.has_lost_quorum and not is_alone:
        yield _describe_lost_quorum(view, facts, standing, node.name)
    if standing.disk_error:
        yield Condition(
            rule="state-not-stored",
            identity=node.id,
            subject=f"node/{node.name}",
            severity=CRITICAL,
            summary=f"Manager {node.name} cannot store changes: {standing.disk_error}",
            affects=_FROZEN
            if is_alone
            else "It does not count for the quorum, and what it shows may be stale.",
            advice=f"Run swarm system df on {node.name}, and remove data or enlarge the disk.",
            hold_seconds=HOLD_SECONDS,
        )


def _describe_lost_quorum(view: View, facts: Facts, standing: Standing, name: str) -> Condition:
    others = list(filter(None, map(view.nodes.get, facts.unreachable)))
    heard = facts.voters - facts.unreachable
    reasons = [f"it cannot reach {some_of(names_of(others))}"] if others else []
    # A manager that is cut off from the leader cannot tell that from the leader's death.
    if_cut_off = f"If swarm node ls on another manager shows a leader, repair its link to {name}."
    if len(heard) <= len(facts.voters) // 2:
        advice = (
            f"{if_cut_off} Otherwise restore the managers or their network. Only if they are lost, "
            f"run swarm init --force-new-cluster on {name}."
        )
    elif standing.is_leader or standing.disk_error or not others:
        reasons.append("too few of the managers that respond can store changes")
        advice = "Run swarm doctor on each manager, and free its disk. Restore those that are down."
    else:
        reasons.append("the managers that respond elect no new leader")
        advice = (
            f"{if_cut_off} Otherwise restore the managers that are down, and run swarm doctor on "
            "the others: one with a full disk cannot vote."
        )
    if locked := names_of(other for other in others if other.id in facts.locked):
        advice = f"Run swarm unlock on {some_of(locked)}."
    return Condition(
        rule="quorum-lost",
        identity="cluster",
        subject="quorum",
        severity=CRITICAL,
        summary=f"Manager {name} has no quorum: "
        + (", and ".join(reasons) or "it cannot reach the other managers"),
        affects=f"Unless the other managers have a quorum: {_FROZEN[0].lower()}{_FROZEN[1:]}",
        advice=advice,
        hold_seconds=choose_hold(is_planned=bool(others) and all(map(is_in_maintenance, others))),
        # One of the managers that hear each other sends it. Those with a leader notice nothing.
        is_muted=not standing.is_leader
        and standing.node_id != min(facts.voters - facts.silent, default=standing.node_id),
    )
