"""The rules that each manager applies itself, since they hold when no alert can be stored."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from manager.alerts.conditions import HOLD_SECONDS, Condition, choose_hold
from manager.alerts.health import is_in_maintenance
from manager.alerts.situation import Facts
from manager.doctor.cluster import names_of
from manager.store import View
from proto.checks import some_of
from proto.ids import NodeID
from proto.objects.alerts import CRITICAL


class Standing(NamedTuple):
    """What a manager knows about itself; `disk_error` says why its log takes no entries."""

    node_id: NodeID
    has_lost_quorum: bool = False
    disk_error: str = ""


def find_local_problems(view: View, facts: Facts, standing: Standing) -> Iterator[Condition]:
    """Yield a lost quorum, and a disk that is too full for the cluster's state."""
    node = view.nodes.get(standing.node_id)
    if node is None:
        return
    frozen = "Running tasks go on, but nothing can be changed and no task is replaced."
    if standing.has_lost_quorum:
        others = list(filter(None, map(view.nodes.get, facts.unreachable)))
        locked = names_of(other for other in others if other.id in facts.locked)
        yield Condition(
            rule="quorum-lost",
            identity="cluster",
            subject="quorum",
            severity=CRITICAL,
            summary=f"Manager {node.name} has no quorum: it cannot reach "
            f"{some_of(names_of(others)) or 'the other managers'}",
            affects=f"Unless the other managers have a quorum: {frozen[0].lower()}{frozen[1:]}",
            advice=f"Run swarm unlock on {some_of(locked)}."
            if locked
            else "Restore the managers or their network. If they are lost, run swarm init "
            f"--force-new-cluster on {node.name}.",
            hold_seconds=choose_hold(
                is_planned=bool(others) and all(map(is_in_maintenance, others))
            ),
            # Of the managers that still hear each other, one sends the message.
            is_muted=standing.node_id != min(facts.voters - facts.unreachable, default=node.id),
        )
    if standing.disk_error:
        yield Condition(
            rule="state-not-stored",
            identity=node.id,
            subject=f"node/{node.name}",
            severity=CRITICAL,
            summary=f"Manager {node.name} cannot store changes: {standing.disk_error}",
            affects=frozen,
            advice=f"Run swarm system df on {node.name}, and remove data or enlarge the disk.",
            hold_seconds=HOLD_SECONDS,
        )
