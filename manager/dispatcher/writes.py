"""Translates the writes that the machine asks for into operations on a transaction. Pure."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, assert_never

import msgspec

from manager.allocator.attachments import attach_containers
from manager.allocator.targets import allocate_targets
from manager.dispatcher.descriptions import redescription, registration
from manager.dispatcher.draining import LateNodes
from manager.dispatcher.events import (
    AttachmentReport,
    DescriptionReport,
    HeldNodes,
    LostSessions,
    LostTasks,
    NodeDelayed,
    NodeFailures,
    NodeHeard,
    OutdatedNode,
    Registration,
    SilentNodes,
    StatusReport,
    TargetsWanted,
    UnconfirmedStops,
    Write,
)
from manager.dispatcher.liveness.absences import (
    announce,
    hold_outdated,
    mark_heard,
    mark_held,
    mark_outdated,
    mark_silent,
    store_delay,
)
from manager.dispatcher.liveness.returning import keep_tasks
from manager.dispatcher.statuses import orphan, write_status
from manager.store.transaction import Transaction
from proto.ids import NodeID
from proto.objects import Node, NodeState
from proto.objects.absence import DOWN_REASONS

Operation = Callable[[Transaction], Any]
IsPresent = Callable[[NodeID], bool]

LATE_NODES_MAX = 10
"""How many nodes the message of an update names at most."""


def operations_of(  # noqa: C901, PLR0911, PLR0912 -- a table
    write: Write, is_present: IsPresent
) -> list[Operation]:
    """Return the operations that make up a write; each may be called more than once.

    Args:
        write: the write.
        is_present: tells whether a node has a session now, or is about to get one.
    """
    match write:
        case Registration():
            return [partial(register, asked=write)]
        case DescriptionReport():
            return [redescription(write.node_id, write.description)]
        case AttachmentReport():
            return [partial(attach_containers, node_id=write.node_id, wanted=write.wanted)]
        case StatusReport():
            return [
                partial(write_status, node_id=write.node_id, update=update)
                for update in write.updates
            ]
        case NodeFailures():
            return [
                partial(
                    mark_down,
                    node_id=node_id,
                    reason=write.reason,
                    is_present=is_present,
                    is_outage=write.is_outage,
                )
                for node_id in write.node_ids
            ]
        case HeldNodes():
            return [partial(mark_held, node_id=node_id, held=write) for node_id in write.node_ids]
        case SilentNodes():
            return [partial(mark_silent, node_id=node_id) for node_id in write.node_ids]
        case NodeHeard():
            return [partial(mark_heard, node_id=write.node_id, ended=write.ended)]
        case NodeDelayed():
            return [partial(store_delay, node_id=write.node_id, seconds=write.seconds)]
        case OutdatedNode():
            return [partial(mark_outdated, rejected=write)]
        case LostSessions():
            return [
                partial(
                    mark_disconnected, node_id=node_id, is_present=is_present, reason=write.reason
                )
                for node_id in write.node_ids
            ]
        case LostTasks():
            return [
                partial(orphan, task_id=task_id, node_id=node_id)
                for task_id, node_id in write.tasks
            ]
        case UnconfirmedStops():
            return [partial(name_late_nodes, late=late) for late in write.late]
        case TargetsWanted():
            return [partial(allocate_targets, node_id=write.node_id, keys=write.keys)]
        case _:
            assert_never(write)


def register(tx: Transaction, asked: Registration) -> Node:
    """Store a registration, and with it which tasks the node keeps; return the node."""
    before = tx.nodes.get(asked.node_id)
    node = registration(asked.node_id, asked.description, asked.address)(tx)
    if before is not None and asked.state.healthy:
        keep_tasks(tx, before, asked.state.healthy)
    return announce(tx, node, asked.state.departure)


def name_late_nodes(tx: Transaction, late: LateNodes) -> None:
    """Name nodes in the status of the update that replaces a task, if it is an update that does."""
    task = tx.tasks.get(late.task_id)
    service = None if task is None else tx.services.get(task.service_id)
    if task is None or service is None or service.update_status is None:
        return
    if task.spec_version == service.spec_version:
        return
    nodes = filter(None, map(tx.nodes.get, late.node_ids))
    names = {*service.update_status.late_nodes, *(n.description.hostname or n.id for n in nodes)}
    status = msgspec.structs.replace(
        service.update_status, late_nodes=tuple(sorted(names)[:LATE_NODES_MAX])
    )
    tx.update(msgspec.structs.replace(service, update_status=status))


def mark_disconnected(
    tx: Transaction, node_id: NodeID, is_present: IsPresent, reason: str = LostSessions(()).reason
) -> None:
    """Mark a node as DISCONNECTED, unless it has come back meanwhile, or is known to be DOWN."""
    node = tx.nodes.get(node_id)
    if node is None or is_present(node_id) or node.status.state is not NodeState.READY:
        return
    status = msgspec.structs.replace(node.status, state=NodeState.DISCONNECTED, message=reason)
    tx.update(msgspec.structs.replace(node, status=status))


def mark_down(
    tx: Transaction, node_id: NodeID, reason: str, is_present: IsPresent, *, is_outage: bool = False
) -> bool:
    """Mark a node as DOWN, unless it has come back meanwhile.

    Returns:
        Whether its failure is settled: it is DOWN, too old to report, or removed from the cluster.
    """
    node = tx.nodes.get(node_id)
    if node is None:
        return True
    if is_present(node_id):
        return False
    if node.is_outdated and not node.is_shutting_down:
        hold_outdated(tx, node)
        return True
    departure = None if node.absence is None else node.absence.departure
    if departure is not None:
        reason = DOWN_REASONS[departure]  # Also if it was announced to another leader.
    if node.status.state is not NodeState.DOWN:
        status = msgspec.structs.replace(
            node.status, state=NodeState.DOWN, message=reason, departure=departure
        )
        since = node.away_since if node.is_held else tx.now  # The wait delays no alert.
        tx.update(
            msgspec.structs.replace(
                node, status=status, down_since=since, absence=None, is_down_by_outage=is_outage
            )
        )
    return True
