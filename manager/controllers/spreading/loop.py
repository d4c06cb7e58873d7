"""The leader's loop: looks for replicas that share one node whenever another has settled."""

from __future__ import annotations

import asyncio

import structlog

from manager.control.services import spreading
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Transaction
from proto.ids import NodeID, ServiceID
from proto.objects import Node
from proto.system.pacing import Breaks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_RETRY = Retry("replicas_not_spread", 5.0, 60.0)
_PAUSE_SECONDS = 1.0


async def keep_spread(context: Context) -> None:
    """Work until cancelled."""
    store = context.manager.store
    since: dict[NodeID, float] = {}
    unsettled: set[NodeID] = set()

    def begin(tx: Transaction, plan: tuple[ServiceID, int]) -> None:
        spreading.begin_spreading(tx, *plan)

    async def reconcile() -> Result:
        nonlocal since, unsettled
        view, now = store.view(), context.clock.monotonic()
        since = spreading.track_returns(view.nodes, since, now)
        waits = spreading.list_waits(since, now)
        # A node that leaves again may have held up the moves to others.
        if unsettled - waits.keys():
            plans = await asyncio.to_thread(spreading.plan_spreading, view, waits.keys(), Breaks())
            if plans:
                await store.batch(plans, begin)
                log.info("replicas_spread", services=[service_id for service_id, _ in plans])
        unsettled = set(waits)
        return min(waits.values()) if waits else IDLE

    await Reconciler(reconcile, _RETRY, pause_seconds=_PAUSE_SECONDS).run(store.watch(Node))
