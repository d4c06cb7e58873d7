"""Foretells the copies of replicated volumes, and their automatic promotions. Pure.

Only the stored state counts, so each complete copy is taken to be within `max-loss`.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from manager.replication.groups import list_groups
from manager.replication.promotions import Candidate, choose_candidate
from manager.store import Transaction, View
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.rows import get_volume
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeContent, VolumeStandby


def fail_over(tx: Transaction, node_id: NodeID, killed: Collection[NodeID]) -> None:
    """Give the volumes of a node that is down to the standbys that would be promoted."""
    for group in list(list_groups(tx)):
        rows = [row for row in group.read_rows(tx) if row.owner == node_id]
        if not rows or any(row.settings.max_loss_seconds is None for row in rows):
            continue
        standbys = set.intersection(*(list_complete(tx, row) for row in rows)).difference(killed)
        candidates = [
            Candidate(key, (0.0,), is_exact=True, fenced_at=0.0, heads=())
            for key in sorted(standbys)
        ]
        if candidates and not group.find_obstacle(tx, node_id):
            chosen = choose_candidate(tx, group, candidates).node_id
            for row in rows:
                others = tuple(standby for standby in row.standbys if standby.node_id != chosen)
                tx.update(replace(row, owner=chosen, standbys=others))


def list_complete(view: View, row: ReplicatedVolume) -> set[NodeID]:
    """Return the standbys that could be promoted now."""
    complete = (found.node_id for found in row.standbys if found.is_complete and not found.is_lost)
    return {node_id for node_id in complete if is_up(view, node_id)}


def has_namesake(view: View, name: str, node_id: NodeID) -> bool:
    """Tell whether a node cannot keep a copy, since it has a local volume of that name."""
    row = get_volume(view, node_id, name)
    return bool(row.volume_created_at) and row.content is not VolumeContent.MISSING


def add_planned(view: View, now: float) -> View:
    """Return a state in which each volume has an owner, and complete standbys if nodes fit."""
    tx = Transaction(view, now)
    for group in list_groups(view):
        rows = group.read_rows(view)
        is_done = all(list_complete(view, row) or row.settings.copies == 1 for row in rows)
        if is_done or any(row.problems for row in rows):
            continue
        tasks = (task for task in group.list_tasks(view) if is_wanted(task))
        owner = next(filter(None, (*(r.owner for r in rows), *(t.node_id for t in tasks))), None)
        known = {standby.node_id for row in rows for standby in row.standbys}
        others = [key for key in group.list_eligible(view) if key != owner]
        others = [key for key in others if not any(has_namesake(view, r.name, key) for r in rows)]
        others.sort(key=lambda key: (key not in known, bool(group.find_misfit(view, key))))
        for row in rows if owner else ():
            chosen = others[: row.settings.copies - 1]
            standbys = tuple(VolumeStandby(key, is_complete=True) for key in chosen)
            tx.update(replace(row, owner=owner or row.owner, standbys=standbys))
    return tx.to_view()
