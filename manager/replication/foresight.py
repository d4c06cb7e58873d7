"""Foretells the automatic fail-overs after the loss of a node, for `swarm simulate`. Pure.

Only the stored state counts, so each complete copy is taken to be within `max-loss`.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from manager.replication.groups import list_groups
from manager.replication.promotions import Candidate, choose_candidate
from manager.store import Transaction
from manager.store.volumes.replicated.rows import is_up
from proto.ids import NodeID
from proto.objects import ReplicatedVolume


def fail_over(tx: Transaction, node_id: NodeID, killed: Collection[NodeID]) -> None:
    """Give the volumes of a node that is down to the standbys that would be promoted."""
    for group in list(list_groups(tx)):
        rows = [row for row in group.read_rows(tx) if row.owner == node_id]
        if not rows or any(row.settings.max_loss_seconds is None for row in rows):
            continue
        standbys = set.intersection(*map(_list_complete, rows)).difference(killed)
        candidates = [
            Candidate(key, (0.0,), is_exact=True, fenced_at=0.0, heads=())
            for key in sorted(standbys)
            if is_up(tx, key)
        ]
        if candidates and not group.find_obstacle(tx, node_id):
            chosen = choose_candidate(tx, group, candidates).node_id
            for row in rows:
                others = tuple(standby for standby in row.standbys if standby.node_id != chosen)
                tx.update(replace(row, owner=chosen, standbys=others))


def _list_complete(row: ReplicatedVolume) -> set[NodeID]:
    return {found.node_id for found in row.standbys if found.is_complete and not found.is_lost}
