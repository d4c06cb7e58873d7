"""A manager's request for a connection with the node of a task. Pure."""

from __future__ import annotations

import msgspec

from proto.ids import NodeID, TaskID
from proto.sessions.logs import LogRequest


class ConnectionRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A manager's request that the node of a task connects with it.

    A client of the manager then reaches the containers of that node's tasks.

    Attributes:
        id: a random text.
        task_id: a task that is on the node.
        manager_id: the node ID of the manager.
        address: the address of that manager's node port.
        node_id: the node, in place of `task_id`.
    """

    id: str
    task_id: TaskID
    manager_id: NodeID
    address: str
    node_id: NodeID = NodeID("")


TaskRequest = LogRequest | ConnectionRequest
"""What a manager may request of a task's node. The leader passes the request on."""
