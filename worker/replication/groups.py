"""Has an owner send the volumes of a group as cuts, and snapshot them together for an update.

The links of a group with one standby meet in each round, so the shortest interval applies to all.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from proto.ids import NodeID
from proto.objects.replication import WANTED
from proto.volumes.replication import roles
from proto.volumes.replication.cuts import find_whole_cut, name_cut
from worker.replication.capturing import capture_together
from worker.replication.copy import Copy

_RECHECK_SECONDS = 0.5
"""How often a waiting link looks whether its group has changed."""


class Round(NamedTuple):
    """The snapshot that a link sends, its cut, and the last cut that the standby has whole."""

    head: str
    cut: str = ""
    whole_cut: str = ""


class _LinkKey(NamedTuple):
    volume_id: str
    node_id: NodeID


@dataclass
class _Arrival:
    held_cuts: Sequence[str]
    result: asyncio.Future[Round] = field(default_factory=asyncio.Future)
    is_capturing: bool = False


class Groups:
    """The work that involves several copies of a node.

    Attributes:
        members: the IDs of each group with several volumes, as the leader has named them last.
        copies: the node's copies, by ID.
        directing: is held while the node takes the rows of one message.
    """

    def __init__(self) -> None:
        """Begin without any."""
        self.members: tuple[tuple[str, ...], ...] = ()
        self.copies: dict[str, Copy] = {}
        self.directing = asyncio.Lock()
        self._snapshotting = asyncio.Lock()
        self._due: dict[_LinkKey, asyncio.Event] = {}
        self._arrivals: dict[_LinkKey, _Arrival] = {}

    def find_members(self, volume_id: str) -> tuple[str, ...]:
        """Return the volumes of a volume's group; none if it is alone."""
        return next((ids for ids in self.members if volume_id in ids), ())

    @contextlib.contextmanager
    def register_link(self, copy: Copy, node_id: NodeID, is_due: asyncio.Event) -> Iterator[None]:
        """Let the other links of a group wake a connected one during a block."""
        key = _LinkKey(copy.row.id, node_id)
        self._due[key] = is_due
        try:
            yield
        finally:
            del self._due[key]

    def _list_partners(self, copy: Copy, node_id: NodeID) -> dict[_LinkKey, Copy]:
        """Return the copies of a group that this node sends to a standby."""
        return {
            _LinkKey(other.row.id, node_id): other
            for other in filter(None, map(self.copies.get, self.find_members(copy.row.id)))
            if other.row.owner == copy.row.owner and node_id in roles.list_grantors(other.row)
        }

    async def begin_round(
        self, copy: Copy, node_id: NodeID, held_cuts: Sequence[str]
    ) -> Round | None:
        """Wait for the group's other links; return a pinned snapshot, or None if there are none."""
        key = _LinkKey(copy.row.id, node_id)
        arrival = self._arrivals[key] = _Arrival(held_cuts)
        try:
            while not arrival.result.done():
                partners = self._list_partners(copy, node_id)
                if len(partners) <= 1:
                    return None
                for late in (partners.keys() - self._arrivals.keys()) & self._due.keys():
                    self._due[late].set()
                if key in partners and all(map(self._is_ready, partners)):
                    await self._capture_cut(partners)
                await asyncio.wait([arrival.result], timeout=_RECHECK_SECONDS)
            return arrival.result.result()
        except BaseException:
            if arrival.result.done():
                copy.pins -= Counter([arrival.result.result().head])
            raise
        finally:
            arrival.result.cancel()
            del self._arrivals[key]

    def _is_ready(self, key: _LinkKey) -> bool:
        arrival, copy = self._arrivals.get(key), self.copies[key.volume_id]
        if arrival is None or arrival.is_capturing or arrival.result.done():
            return False
        return not copy.is_restoring and not self.directing.locked()

    async def _capture_cut(self, partners: dict[_LinkKey, Copy]) -> None:
        arrivals = {copy: self._arrivals[key] for key, copy in partners.items()}
        whole_cut = find_whole_cut([arrival.held_cuts for arrival in arrivals.values()])
        replaced = [copy.record.replaced for copy in arrivals]
        for key, copy in partners.items():
            self._due[key].clear()
            arrivals[copy].is_capturing = True
        try:
            async with capture_together(list(arrivals)) as snapshots:
                if replaced != [copy.record.replaced for copy in arrivals]:
                    return  # A rollback may have restored only some of them yet.
                cut = name_cut({copy.row.id: name for copy, name in snapshots.items()})
                for copy, arrival in arrivals.items():
                    if not arrival.result.done():
                        copy.pins[snapshots[copy]] += 1
                        arrival.result.set_result(Round(snapshots[copy], cut, whole_cut))
        finally:
            for arrival in arrivals.values():
                arrival.is_capturing = False

    async def take_wanted(self, copy: Copy, name: str) -> bool:
        """Take a snapshot in all volumes whose rows list it; return False if that has to wait."""
        async with self.directing:
            listing = [
                other
                for other in self.copies.values()
                if roles.is_owner(other.row, copy.row.owner)
                and any(snapshot.id == name for snapshot in other.row.snapshots)
            ]
        if len(listing) <= 1:
            async with copy.lock:
                await copy.take_snapshot(name)
            return True
        async with self._snapshotting:
            # If a crash has left it in only some volumes, its moment has passed for the others.
            is_wanted = any((s.id, s.state) == (name, WANTED) for s in copy.row.snapshots)
            if not is_wanted or any(name in other.snapshots for other in listing):
                return True
            if not all(other.is_open and other.record.has_live for other in listing):
                return False
            async with capture_together(listing) as snapshots:
                for other, source in snapshots.items():
                    async with other.lock:
                        await other.duplicate_snapshot(source, name)
        copy.host.changed()
        return True
