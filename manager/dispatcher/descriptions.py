"""Stores the descriptions that nodes send of themselves, such as host name and platform."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from manager.store.peers import is_encrypting
from manager.store.transaction import Transaction
from nodeport.access.validation import checked_description
from proto.errors import InvalidError, RemovedError
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL, check_node_level
from proto.networking.encryption import narrow_clear_peers
from proto.objects import Node, NodeDescription, NodeState, NodeStatus, Unreachable

DESCRIPTION_BYTES_MAX = 64 * 1024


def accepted(node_id: NodeID, description: NodeDescription) -> NodeDescription:
    """Return a node's description as it is stored, after checking it.

    Raises:
        InvalidError: the description is too large, or one of its numbers is out of range.
    """
    if len(msgspec.msgpack.encode(description)) > DESCRIPTION_BYTES_MAX:
        raise InvalidError(
            f"the description of node {node_id} is larger than {DESCRIPTION_BYTES_MAX} bytes"
        )
    return checked_description(description)


def _make_storable(tx: Transaction, node: Node, description: NodeDescription) -> NodeDescription:
    """Leave out what the cluster's level lacks, and a tunnel's key that another node has.

    Packets for that node would go elsewhere. A node cannot go back to clear text by its report.
    """
    clear_peers = narrow_clear_peers(node.description.clear_peers, description.clear_peers)
    listeners = description.listeners
    if tx.feature_level < FEATURE_LEVEL:
        listeners = tuple(msgspec.structs.replace(row, is_container=False) for row in listeners)
        description = msgspec.structs.replace(
            description, is_tunnel_slow=False, is_address_lost=False, boot=None
        )

    def own(key: str) -> str:
        is_own = all(other == node.id for other in tx.nodes.find_ids("tunnel_key", key))
        return key if key and is_own else ""

    return msgspec.structs.replace(
        description,
        listeners=listeners,
        clear_peers=clear_peers if is_encrypting(tx) else None,
        tunnel_key=own(description.tunnel_key),
        spare_tunnel_key=own(description.spare_tunnel_key),
    )


def registration(
    node_id: NodeID, asked: NodeDescription, address: str
) -> Callable[[Transaction], Node]:
    """Return the write that marks a node as READY.

    The write raises `RemovedError` if the node is not in the cluster any more, and
    `PreconditionError` if its swarmd is too old for the cluster.
    """

    def write(tx: Transaction) -> Node:
        node = tx.nodes.get(node_id)
        if node is None:
            raise RemovedError(node_id)
        if asked.engine.is_outdated:
            check_node_level(asked.hostname, asked.engine.feature_level)
        description = _make_storable(tx, node, asked)
        levels = (tx.feature_level, asked.engine.feature_level)
        is_new = not node.description.engine.version and len(tx.nodes) > 1
        if is_new and min(levels) >= FEATURE_LEVEL:  # It waits for `manager.doctor.survey`.
            node = msgspec.structs.replace(node, unreachable=Unreachable())
        status = NodeStatus(
            state=NodeState.READY,
            message=description.trouble,
            addr=address or node.status.addr,
        )
        return tx.update(
            msgspec.structs.replace(
                node,
                description=description,
                status=status,
                down_since=0.0,
                absence=None,
                is_down_by_outage=False,
            )
        )

    return write


def redescription(node_id: NodeID, asked: NodeDescription) -> Callable[[Transaction], None]:
    """Return the write of a changed description; it does nothing if the node was removed."""

    def write(tx: Transaction) -> None:
        node = tx.nodes.get(node_id)
        if node is None:
            return
        description = _make_storable(tx, node, asked)
        status = node.status
        if status.state is NodeState.READY:
            message = description.trouble
            status = msgspec.structs.replace(status, message=message)
        if (description, status) != (node.description, node.status):
            tx.update(msgspec.structs.replace(node, description=description, status=status))

    return write
