"""What a manager that is about to stop asks about the moves of its volumes. Pure."""

from __future__ import annotations

from manager.replication.describe import describe_operation
from manager.store import View
from proto.ids import NodeID
from proto.objects import NodeRole, NodeState, VolumeOperation
from proto.objects.replication import MOVE, RUNNING


def is_unfinished(view: View, node_id: NodeID, now: float) -> bool:
    """Tell whether volumes are leaving a node, or their tasks do not run elsewhere yet."""
    return any(
        describe_operation(view, operation, now).state == RUNNING
        for operation in view.table(VolumeOperation)
        if operation.kind == MOVE and operation.source == node_id
    )


def has_quorum_without(view: View, node_id: NodeID) -> bool:
    """Tell whether a leader will remain to grant leases; otherwise a move gains nothing."""
    managers = [node for node in view.nodes if node.spec.role is NodeRole.MANAGER]
    others = sum(node.id != node_id and node.status.state is NodeState.READY for node in managers)
    return 2 * others > len(managers)
