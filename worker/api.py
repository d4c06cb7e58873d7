"""The interface between the worker's agent and a manager's dispatcher.

The agent opens a session. It first gets all assignments of this node (`CompleteAssignments`), and
then only changes. It reports the statuses of tasks in batches. On the leader's own node, the
dispatcher is called directly; on all others, a gRPC client implements this interface.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

from proto.ids import NodeID, TaskID
from proto.monitoring.usage import TaskUsage
from proto.objects import Node, NodeDescription
from proto.sessions.assignments import (
    Assignment,
    AssignmentChanges,
    AssignmentMessage,
    CompleteAssignments,
    Orders,
    StatusUpdate,
)

__all__ = [
    "Assignment",
    "AssignmentChanges",
    "AssignmentMessage",
    "CompleteAssignments",
    "DispatcherAccess",
    "Orders",
    "StatusUpdate",
]


class DispatcherAccess(Protocol):
    """An agent's access to the dispatcher, on whichever manager it is.

    All methods raise `UnavailableError` without a manager.
    """

    async def register(self, node_id: NodeID, description: NodeDescription) -> Node:
        """Open a session, by which the node becomes READY; return the node from the state."""

    def assignments(self, node_id: NodeID) -> AsyncIterator[Orders]:
        """Yield one `CompleteAssignments`, and then changes, until the session ends.

        Updates of networks come before the assignments that need them.
        """

    async def update_statuses(self, node_id: NodeID, updates: Sequence[StatusUpdate]) -> None:
        """Report the statuses of tasks; return when the managers have stored them."""

    async def report_usage(self, node_id: NodeID, usages: Sequence[TaskUsage]) -> None:
        """Report what tasks of this node use; nobody waits for it to be stored."""

    async def networks_applied(
        self, node_id: NodeID, version: int, busy: Sequence[TaskID] = ()
    ) -> None:
        """Report that this node has applied all updates of networks up to this version.

        `busy` are the tasks that its proxy has removed, but that still have requests in flight.
        """
