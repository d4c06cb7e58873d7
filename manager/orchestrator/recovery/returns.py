"""Keeps waiting tasks from all going to the first node that returns. Pure.

A return opens a window if other nodes are still away. In it, a service fills the nodes that are
there only up to their share of its replicas.
"""

from __future__ import annotations

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.nodes import Nodes
from manager.store.tasks.slots import slot_of
from proto.ids import NodeID, ServiceID
from proto.objects import (
    Node,
    NodeAvailability,
    ReplicatedMode,
    Task,
    WaitKind,
)
from proto.services.restarts import is_ended_by_itself
from proto.services.waits import Blocks, Wait, make_wait
from scheduler import Usage, suits

WINDOW_SECONDS = 10.0
TOGETHER_SECONDS = 600.0
"""A node that went away this much earlier than the returning one is not waited for."""


class Window(msgspec.Struct, frozen=True):
    """The time in which further nodes are expected.

    Attributes:
        since: when it was opened, in seconds since the epoch.
        away: the nodes whose tasks' successors wait, also if they are created later.
        awaited: those of them that have not returned.
    """

    since: float
    away: frozenset[NodeID]
    awaited: frozenset[NodeID]


class ReturnWatch:
    """Notices that nodes return, during one leadership."""

    def __init__(self) -> None:
        """Begin without having seen the nodes."""
        self._nodes: Nodes | None = None
        self._away: dict[NodeID, float] = {}
        self._window: Window | None = None

    def find_window(self, nodes: Nodes, now: float) -> Window | None:
        """Return the open window, given the present nodes and the seconds since the epoch."""
        if self._window is not None and not 0 <= now - self._window.since < WINDOW_SECONDS:
            self._window = None
        if nodes is self._nodes:
            return self._window
        before, is_first = self._away, self._nodes is None
        self._nodes = nodes
        self._away = {node.id: node.away_since for node in nodes.all if is_away(node)}
        returned = {node_id: at for node_id, at in before.items() if node_id in nodes.taking}
        window = self._window
        if window is None and (returned or is_first):
            earliest = min(returned.values(), default=float("-inf")) - TOGETHER_SECONDS
            awaited = frozenset(node_id for node_id, at in self._away.items() if at >= earliest)
            # A new leader has seen no return, so the replacement of lost tasks goes on.
            window = Window(now, frozenset() if is_first else awaited.union(returned), awaited)
        if window is not None:
            awaited = window.awaited.intersection(self._away)
            self._window = Window(window.since, window.away, awaited) if awaited else None
        return self._window


def is_away(node: Node) -> bool:
    """Tell whether a node would accept tasks if it returned."""
    is_active = node.spec.availability is NodeAvailability.ACTIVE
    return is_active and (node.is_lost or node.is_shutting_down)


def await_returns(window: Window) -> Wait:
    """Return the wait of the tasks that are kept for the awaited nodes."""
    detail, until = f"{WINDOW_SECONDS:g}", window.since + WINDOW_SECONDS
    return make_wait(WaitKind.RETURNING_NODES, Blocks.PLACE, detail=detail, until=until)


def select_waiting(draft: Draft, pending: list[Task], window: Window, usage: Usage) -> list[Task]:
    """Return those of a service's pending tasks that are kept for the awaited nodes."""
    service, nodes = draft.service, draft.nodes
    if service is None or not isinstance(service.spec.mode, ReplicatedMode):
        return []
    tasks = [task for task in pending if _has_choice(draft, task) and _is_left(draft, task, window)]
    if not tasks:
        return []
    awaited = sum(suits(service.spec.task, nodes.by_id[node_id]) for node_id in window.awaited)
    present = nodes.fleet.suitable(service.spec.task).nodes
    if not awaited or not present:
        return []
    replicas = service.spec.mode.replicas
    # A service with several replicas is spread even if one of them starts at once.
    share = max(replicas * len(present) // (len(present) + awaited), int(replicas > 1))
    counts = usage.of_service(ServiceID(service.id))
    placed = sum(count for node_id, count in counts.items() if node_id in present)
    return sorted(tasks, key=slot_of)[max(share - placed, 0) :]


def _has_choice(draft: Draft, task: Task) -> bool:
    pin = draft.get_pin(task.spec_version)
    return not (task.node_id or task.home or task.is_tentative or (pin and pin.node_id))


def _is_left(draft: Draft, task: Task, window: Window) -> bool:
    """Tell whether a task was waiting already, or follows one that the outage may have ended."""
    if task.created_at < window.since:
        return True
    former = draft.find_last_placed(task)
    return former is not None and (former.node_id in window.away or is_ended_by_itself(former))
