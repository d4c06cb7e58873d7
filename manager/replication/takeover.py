"""Plans what a person's `volume promote` does, so that advice and the command agree. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from manager.replication import promotions
from manager.replication.groups import Group, name_node
from manager.replication.observations import Observations
from manager.store import View
from proto.objects import ReplicatedVolume


class Takeover(NamedTuple):
    """The volumes to promote, their best copies, and each reason why that may do harm."""

    rows: Sequence[ReplicatedVolume]
    candidate: promotions.Candidate
    obstacles: tuple[str, ...]


def plan_takeover(
    view: View, row: ReplicatedVolume, group: Group, seen: Observations
) -> Takeover | None:
    """Return the best promotion of a volume; None if no node that responds has a whole copy."""
    owned = [other for other in group.read_rows(view) if other.owner == row.owner]
    held = (
        [other for other in owned if promotions.find_whole_copy(view, other, standby.node_id, seen)]
        for standby in row.standbys
    )
    rows = max((found for found in held if row in found), key=len, default=None)
    if rows is None:
        return None
    candidates = promotions.list_whole_copies(view, rows, seen, {})
    best = [found for found in candidates if found.rank == candidates[0].rank]
    chosen = promotions.choose_candidate(view, group, best)
    missing = ", ".join(other.name for other in owned if other not in rows)
    obstacles = (
        group.find_obstacle(view, row.owner),
        missing and f"{name_node(view, chosen.node_id)} has no copy of {missing}",
        *chosen.risks,
    )
    return Takeover(rows, chosen, tuple(filter(None, obstacles)))
