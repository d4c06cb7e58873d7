"""Gives a node that returns from DOWN the tasks that still run there and were not replaced. Pure.

This is the only place where a task's desired state goes back. It is safe because it happens in the
transaction that registers the node: the node has not been told to stop the task, and a successor
that waits for a node is deleted before it can get one. A successor that was assigned first wins,
but where the two may overlap, the old task serves until that one does, as in a move.
The orchestrator discards a plan that it made while the node was DOWN (`storing.write`).
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from manager.store.services.overlap import may_serve_on
from manager.store.tasks.completion import list_present_versions
from manager.store.tasks.slots import is_wanted
from manager.store.tasks.stops import stop_task
from manager.store.transaction import Transaction
from proto.ids import NetworkID, TaskID
from proto.objects import NODE_NETWORKS, Node, NodeAvailability, NodeState, StopReason, Task, is_job
from proto.states import TaskState


def keep_tasks(tx: Transaction, node: Node, healthy: Collection[TaskID]) -> None:
    """Let a returning node keep its tasks, where their slots have no other.

    Args:
        tx: the transaction that registers the node.
        node: its row before the registration.
        healthy: the tasks that run there, as the node says.
    """
    if node.status.state is not NodeState.DOWN or node.spec.availability is NodeAvailability.DRAIN:
        return
    here = sorted(tx.tasks.find("node_id", node.id), key=lambda task: task.id)
    of_global: dict[str, list[Task]] = {}
    for task in here:
        if not task.slot:
            of_global.setdefault(task.service_id, []).append(task)
    for task in here:
        if task.id not in healthy or not _can_continue(tx, task, node.down_since):
            continue
        rows = (
            tx.tasks.find("slot", (task.service_id, task.slot))
            if task.slot
            else of_global[task.service_id]
        )
        rivals = [other for other in rows if _is_rival(other, task)]
        if all(other.status.state < TaskState.ASSIGNED for other in rivals):
            for other in rivals:
                tx.delete(Task, other.id)
        elif _may_serve_beside(tx, task, rivals):
            for other in filter(is_wanted, rivals):
                _turn_into_move(tx, other, task)
        else:
            continue
        tx.update(msgspec.structs.replace(task, desired_state=TaskState.RUNNING, stop_reason=None))


def _may_serve_beside(tx: Transaction, task: Task, rivals: Collection[Task]) -> bool:
    """Tell whether a task is up to date, and nothing serves in its place yet."""
    service = tx.services.get(task.service_id)
    assert service is not None
    if service.is_one_off or task.is_tentative or not may_serve_on(service.spec):
        return False
    versions = list_present_versions(tx, service)
    wanted = list(filter(is_wanted, rivals))
    return (
        all(row.spec_version in versions and not row.is_tentative for row in (task, *wanted))
        and not task.status.is_outdated
        and all(row.status.state is not TaskState.RUNNING for row in wanted)
    )


def _turn_into_move(tx: Transaction, successor: Task, old: Task) -> None:
    """Let a successor that is starting take over once it runs; one that waits is not needed."""
    state = successor.status.state
    if successor.desired_state is TaskState.RUNNING and state >= TaskState.ASSIGNED:
        tx.update(msgspec.structs.replace(successor, moved_from=old.node_id))
    else:
        tx.update(stop_task(successor, StopReason.WITHDRAWN))


def _can_continue(tx: Transaction, task: Task, down_since: float) -> bool:
    """Tell whether a task was given up only because its node was DOWN, and can still work."""
    if task.desired_state is not TaskState.SHUTDOWN or task.status.state > TaskState.RUNNING:
        return False
    service = tx.services.get(task.service_id)
    if service is None or task.updated_at < down_since:
        return False
    if is_job(service.spec.mode) and task.spec_version != service.spec_version:
        return False  # Its run is over.
    # A successor with a fixed address has taken all the addresses of the task.
    return all(place.addresses or _is_node_made(tx, place.network_id) for place in task.networks)


def _is_node_made(tx: Transaction, network_id: NetworkID) -> bool:
    network = tx.networks.get(network_id)
    return network_id in NODE_NETWORKS or (network is not None and bool(network.spec.config_from))


def _is_rival(other: Task, task: Task) -> bool:
    """Tell whether another task of the slot is to run, or came after this one."""
    if other.id == task.id or other.desired_state is TaskState.REMOVE:
        return False
    is_later = _number(other) > _number(task) and (task.is_tentative or not other.is_tentative)
    return other.desired_state <= TaskState.RUNNING or is_later


def _number(task: Task) -> int:
    return task.attempts.number if task.attempts is not None else 0
