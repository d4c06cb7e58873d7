"""Gathers the facts that are not in the store: which managers are reachable, or locked."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING

from manager.alerts.situation import Facts
from manager.reconciler.loop import Retry, WorkQueue
from manager.reconciler.schedule import DONE, Result
from proto.clock import Clock
from proto.ids import NodeID

if TYPE_CHECKING:
    from manager.controllers.host import Manager

HEARD_SECONDS = 5.0
"""A manager counts as reachable for this long, since candidates write to each other rarely."""
SILENT_SECONDS = 20.0
"""One that cannot write is heard more rarely. This is below the hold of a lost quorum."""
PROBE_SECONDS = 3.0


class Observer:
    """Watches the other managers. Only a cluster with autolock probes those that it lacks."""

    def __init__(self, manager: Manager, group: asyncio.TaskGroup, clock: Clock) -> None:
        """Run the probes in `group`."""
        self._manager = manager
        self._group = group
        self._clock = clock
        self._heard_at: dict[NodeID, float] = {}
        self._probes = WorkQueue(self._probe, Retry("manager_not_probed", PROBE_SECONDS))
        self._locked: set[NodeID] = set()

    def observe(self) -> Facts:
        """Return what is known now."""
        now = self._clock.monotonic()
        self._heard_at = {
            NodeID(row.node_id): now
            if row.is_reachable
            else max(self._heard_at.get(NodeID(row.node_id), now), row.heard_at or -math.inf)
            for row in self._manager.raft.status()
            if row.is_voter
        }
        unreachable = {key for key, at in self._heard_at.items() if now - at > HEARD_SECONDS}
        self._locked &= unreachable
        cluster = self._manager.store.view().cluster
        if cluster is not None and cluster.unlock_key:
            self._probes.set_keys(dict.fromkeys(sorted(unreachable)))
            self._probes.start_in(self._group)
        return Facts(
            frozenset(self._heard_at),
            frozenset(unreachable),
            frozenset(self._locked),
            silent=frozenset(
                key for key in unreachable if now - self._heard_at[key] > SILENT_SECONDS
            ),
        )

    async def _probe(self, node_id: NodeID) -> Result:
        if await self._manager.is_locked(node_id):
            self._locked.add(node_id)
        else:
            self._locked.discard(node_id)
        # Only `observe` asks for the next probe, so an observer that is dropped makes no more.
        await asyncio.sleep(PROBE_SECONDS)
        return DONE
