"""Gives nodes that have joined or come back their share of the running tasks, if a user wants that.

The label `swarm.rebalance.joined` of the cluster says how many tasks may move for each such node;
without it none does. A node has to be ready for a while first, so that one which comes and goes
moves nothing. The node's row says whether its moves were begun, so a new leader does not begin them
again. When a node goes down or is drained, the next ones are due at its return.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import structlog
from msgspec.structs import replace

from manager.control.services.control import ServiceControl
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction
from proto.clock import Clock
from proto.ids import NodeID
from proto.objects import Cluster, Node, NodeAvailability, NodeState
from proto.services.choices import JOINED_MOVES

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SETTLED_SECONDS = 30.0
"""How long a node has to be ready before tasks are moved to it."""
RETRY_SECONDS = 5.0


def is_taking(node: Node) -> bool:
    """Tell whether a node is ready for tasks."""
    is_active = node.spec.availability is NodeAvailability.ACTIVE
    return is_active and node.status.state is NodeState.READY and not node.is_unreachable


def has_gone(node: Node) -> bool:
    """Tell whether the tasks of a node were given to others."""
    is_drained = node.spec.availability is NodeAvailability.DRAIN
    return is_drained or node.status.state is NodeState.DOWN


def newcomers(
    nodes: Iterable[Node], since: Mapping[NodeID, float], now: float
) -> tuple[dict[NodeID, float], list[NodeID]]:
    """Return since when each newcomer has been ready, and those that have been for long enough.

    Args:
        nodes: all nodes.
        since: the first result of the call before.
        now: the time on a clock that is never set.
    """
    waiting = {
        node.id: since.get(node.id, now)
        for node in nodes
        if is_taking(node) and not node.has_its_share
    }
    return waiting, sorted(one for one, at in waiting.items() if now - at >= SETTLED_SECONDS)


class NewcomerLoop:
    """Moves tasks to newcomers, on the leader."""

    def __init__(self, store: Store, services: ServiceControl, clock: Clock) -> None:
        """Keep the services, which are rebalanced as a user would do it."""
        self._store = store
        self._services = services
        self._clock = clock
        self._since: dict[NodeID, float] = {}
        self._is_off = False

    async def run(self) -> None:
        """Work until cancelled."""
        loop = Reconciler(self._look, Retry("newcomers_not_served", RETRY_SECONDS))
        await loop.run(self._store.watch(Cluster, Node))

    async def _look(self) -> Result:
        """Serve the newcomers that are due; return after how many seconds the next ones are."""
        view = self._store.view()
        moves = JOINED_MOVES.of(view.cluster.spec.labels) if view.cluster is not None else 0
        if not moves:
            self._since, self._is_off = {}, True
            return IDLE
        if self._is_off:
            # A user has just asked for it, and the nodes that are there have not just joined.
            await self._note(
                [node.id for node in view.nodes if is_taking(node)], has_its_share=True
            )
            self._is_off = False
            view = self._store.view()
        if gone := [node.id for node in view.nodes if node.has_its_share and has_gone(node)]:
            await self._note(gone, has_its_share=False)
        now = self._clock.monotonic()
        self._since, due = newcomers(view.nodes, self._since, now)
        if due:
            # First, so that a leader that dies meanwhile leaves too few moves, and never too many.
            await self._note(due, has_its_share=True)
            made = await self._services.rebalance("", min(moves * len(due), JOINED_MOVES.most))
            log.info("tasks_moved_to_newcomers", nodes=due, moves=len(made))
        rest = [at for node_id, at in self._since.items() if node_id not in due]
        return min(rest) + SETTLED_SECONDS - now if rest else IDLE

    async def _note(self, node_ids: Iterable[NodeID], *, has_its_share: bool) -> None:
        def change(tx: Transaction) -> None:
            for node_id in node_ids:
                node = tx.nodes.get(node_id)
                if node is not None and node.has_its_share is not has_its_share:
                    tx.update(replace(node, has_its_share=has_its_share))

        await self._store.update(change)
