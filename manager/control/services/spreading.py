"""Decides which routed services are rebalanced because their replicas all share one node. Pure.

That happens once after each return of a node, so a move that fails is not repeated in a loop.
Nothing is stored: a new leader counts all nodes as just returned, which also covers its own reboot.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping

from manager.control.services.auto_rebalance import is_taking
from manager.control.services.rebalance import begun, obstacle_of, planned
from manager.store import Transaction, View
from manager.store.services.overlap import may_serve_on, starts_first
from manager.store.volumes.replicated.rows import list_mounted
from proto.ids import NodeID, ServiceID
from proto.objects import Node, Service
from proto.routing.routes import route_labels
from proto.services.choices import AUTO_REBALANCE
from proto.services.restarts import is_moved
from proto.states import TaskState

BACK_SECONDS_MIN = 600.0
"""How long a node has to be ready and active before replicas move to it."""
MOVES_MAX = 1000
"""How many tasks move after one return."""


def track_returns(
    nodes: Iterable[Node], since: Mapping[NodeID, float], now: float
) -> dict[NodeID, float]:
    """Return since when each node has been taking tasks; `since` is the previous result."""
    return {node.id: since.get(node.id, now) for node in nodes if is_taking(node)}


def list_waits(since: Mapping[NodeID, float], now: float) -> dict[NodeID, float]:
    """Return the nodes that have not been back for long enough, with the seconds that they lack."""
    ends = {node_id: at + BACK_SECONDS_MIN for node_id, at in since.items()}
    return {node_id: end - now for node_id, end in ends.items() if end > now}


def needs_spreading(view: View, service: Service) -> bool:
    """Tell whether all replicas of a route run on one node, and moving them is harmless."""
    spec = service.spec
    if not route_labels(spec.labels) or AUTO_REBALANCE.of(spec.labels) != "true":
        return False
    if not (may_serve_on(spec) and starts_first(spec) and is_moved(spec.task.restart)):
        return False
    is_rebalancing = service.rebalance is not None and not service.rebalance.outcome
    if is_rebalancing or obstacle_of(view, service) or list_mounted(view, spec.task):
        return False
    tasks = view.tasks.find("service_id", service.id)
    wanted = [task for task in tasks if task.desired_state <= TaskState.RUNNING]
    is_running = all(task.status.state is TaskState.RUNNING for task in wanted)
    return is_running and len(wanted) > 1 and len({task.node_id for task in wanted}) == 1


def plan_spreading(
    view: View, unsettled: Collection[NodeID], checkpoint: Callable[[], None]
) -> list[tuple[ServiceID, int]]:
    """Return the services to rebalance, with their numbers of moves. Call it from a thread.

    The orchestrator chooses the nodes, so a service waits while it would choose an `unsettled` one.
    """
    routed = sorted(view.services.find("routed", True), key=lambda service: service.id)
    if not (services := [service for service in routed if needs_spreading(view, service)]):
        return []
    targets: dict[ServiceID, list[NodeID]] = {}
    for found in planned(view, services, moves_max=MOVES_MAX, checkpoint=checkpoint):
        targets.setdefault(found.service.id, []).append(found.move.node_id)
    return [
        (service_id, len(nodes))
        for service_id, nodes in targets.items()
        if not any(node_id in unsettled for node_id in nodes)
    ]


def begin_spreading(tx: Transaction, service_id: ServiceID, moves: int) -> None:
    """Begin a planned rebalancing, unless the service has changed meanwhile."""
    service = tx.services.get(service_id)
    if service is not None and needs_spreading(tx, service):
        tx.update(begun(service, moves=moves))
