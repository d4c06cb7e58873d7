"""Stores that nodes are away for a moment or slow, and that they are back. Pure.

An absent node is DISCONNECTED: it gets no new tasks, and `Node.absence` says what becomes of those
that it has.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from manager.dispatcher.events import HeldNodes, OutdatedNode
from manager.store.transaction import Transaction
from proto.ids import NodeID, TaskID
from proto.objects import Absence, Departure, Node, NodeState, ObservedDelay
from proto.text import time_of_day

SILENT = "heartbeats are missing; its tasks receive no traffic, but are not rescheduled yet"
OUTDATED = "its swarmd is too old for this cluster: upgrade it, or run swarm node rm --force"
_ANNOUNCED = {
    Departure.RESTART: "swarmd is restarting; its tasks keep running",
    Departure.SHUTDOWN: "the host is shutting down",
}


def with_absence(node: Node, absence: Absence | None) -> Node:
    """Return a node with this absence and the status that goes with it; READY without one."""
    state, message = NodeState.READY, node.description.trouble
    if absence is not None:
        state = NodeState.DISCONNECTED
        message = SILENT if absence.departure is None else _ANNOUNCED[absence.departure]
        if absence.departure is Departure.RESTART and absence.is_silent:
            message = f"swarmd is restarting, and {SILENT}"
        if absence.held_until:
            message = (
                "several nodes went silent together, so the network is suspected; tasks are "
                f"not replaced before {time_of_day(absence.held_until)}"
            )
    status = msgspec.structs.replace(node.status, state=state, message=message)
    return msgspec.structs.replace(node, status=status, absence=absence)


def announce(tx: Transaction, node: Node, departure: Departure | None) -> Node:
    """Store what a node that has just registered announces, and return the node."""
    if departure is None:
        return node
    return tx.update(with_absence(node, Absence(departure=departure, since=tx.now)))


def mark_silent(tx: Transaction, node_id: NodeID) -> None:
    """Take a node's tasks out of the load balancers, unless it is DOWN anyway."""
    node = tx.nodes.get(node_id)
    if node is not None and node.status.state is not NodeState.DOWN and not node.is_outdated:
        absence = msgspec.structs.replace(node.absence or Absence(since=tx.now), is_silent=True)
        tx.update(with_absence(node, absence))


def mark_held(tx: Transaction, node_id: NodeID, held: HeldNodes) -> None:
    """Let a node keep its tasks during an outage, unless it is DOWN anyway."""
    node = tx.nodes.get(node_id)
    if node is not None and node.status.state is not NodeState.DOWN and not node.is_outdated:
        absence = Absence(
            since=tx.now if node.absence is None else node.absence.since,
            held_until=held.until,
            is_lost=held.is_lost or node.is_lost,
        )
        tx.update(with_absence(node, absence))


def hold_outdated(tx: Transaction, node: Node) -> None:
    """Leave a node that is too old its tasks and their traffic, since its containers run on."""
    status = msgspec.structs.replace(node.status, message=OUTDATED)
    if status.state is not NodeState.DOWN:
        status = msgspec.structs.replace(status, state=NodeState.DISCONNECTED)
    tx.update(msgspec.structs.replace(node, status=status, absence=None))


def mark_outdated(tx: Transaction, rejected: OutdatedNode) -> None:
    """Store the version of a node whose registration was rejected for it."""
    if (node := tx.nodes.get(rejected.node_id)) is not None:
        replace, known = msgspec.structs.replace, node.description
        engine = replace(known.engine, version=rejected.version, feature_level=rejected.level)
        hold_outdated(tx, replace(node, description=replace(known, engine=engine)))


def mark_heard(tx: Transaction, node_id: NodeID, ended: Collection[TaskID]) -> None:
    """Put an absent node's tasks back into the load balancers, except those that have ended."""
    node = tx.nodes.get(node_id)
    if node is None or node.absence is None:
        return
    absence = None
    if node.absence.departure is not None:
        all_ended = tuple(sorted({*node.absence.ended, *ended}))
        absence = msgspec.structs.replace(node.absence, is_silent=False, ended=all_ended)
    tx.update(with_absence(node, absence))


def store_delay(tx: Transaction, node_id: NodeID, seconds: float) -> None:
    """Store how late a node was, for the next leader and for `swarm doctor`."""
    node = tx.nodes.get(node_id)
    if node is not None:
        delay = ObservedDelay(seconds=round(seconds, 1), at=tx.now)
        tx.update(msgspec.structs.replace(node, delay=delay))
