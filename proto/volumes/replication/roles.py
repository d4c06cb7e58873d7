"""What a node may do with a volume, by the newest row that it has stored. Pure."""

from __future__ import annotations

from proto.ids import NodeID
from proto.objects import ReplicatedVolume


def is_newer(row: ReplicatedVolume, stored: ReplicatedVolume) -> bool:
    """Tell whether a node takes a row in place of the one that it has."""
    return row.serial > stored.serial and row.epoch >= stored.epoch


def is_listed(row: ReplicatedVolume, node_id: NodeID) -> bool:
    """Tell whether a row concerns a node. One that has left its cluster has another ID since."""
    return node_id in (*row.members, *row.former)


def may_resume(row: ReplicatedVolume, stored: ReplicatedVolume, node_id: NodeID) -> bool:
    """Tell whether a node that has joined again can become a standby with its former copy.

    A restored cluster has the IDs of the original one, but other data.
    """
    is_same = (row.id, row.volume_created_at) == (stored.id, stored.volume_created_at)
    return is_same and is_newer(row, stored) and row.find_standby(node_id) is not None


def is_owner(row: ReplicatedVolume, node_id: NodeID) -> bool:
    """Tell whether a node sends snapshots, and may get leases."""
    return row.owner == node_id and not row.is_revoked


def may_start_tasks(row: ReplicatedVolume, node_id: NodeID) -> bool:
    """Tell whether a node starts tasks with a volume, once it has the data and a lease."""
    return is_owner(row, node_id) and not row.is_closed


def needs_lease(row: ReplicatedVolume, node_id: NodeID) -> bool:
    """Tell whether a node's tasks are fenced: any other node could get the volume."""
    return row.members != (node_id,)


def list_grantors(row: ReplicatedVolume) -> tuple[NodeID, ...]:
    """Return the standbys that together can grant a lease: those that could be promoted."""
    return tuple(standby.node_id for standby in row.standbys if not standby.is_lost)


def accepts_owner(
    row: ReplicatedVolume, node_id: NodeID, sender: str, epoch: int, since: int
) -> bool:
    """Tell whether a standby takes snapshots from a node, and grants it leases."""
    standby = row.find_standby(node_id)
    is_standby = standby is not None and standby.since == since and not standby.is_lost
    return is_standby and is_owner(row, NodeID(sender)) and row.epoch == epoch
