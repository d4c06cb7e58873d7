"""The leader's loop: removes the runs that have ended, or that find no node."""

from __future__ import annotations

import structlog

from manager.control.services.runs import list_idle_runs, remove_run
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from proto.ids import ServiceID
from proto.objects import Service

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_RETRY = Retry("runs_not_removed", 1.0, 30.0)
_LOOK_SECONDS = 2.0


async def keep_runs(context: Context) -> None:
    """Work until cancelled."""
    store = context.manager.store
    since: dict[tuple[ServiceID, float], float] = {}

    async def reconcile() -> Result:
        nonlocal since
        view, now = store.view(), context.clock.monotonic()
        since = {key: since.get(key, now) for key in list_idle_runs(view).items()}
        if due := [run_id for (run_id, limit), start in since.items() if now - start >= limit]:
            await store.batch(due, remove_run)
            log.info("runs_removed", services=due)
        return _LOOK_SECONDS if view.services.keys("run_of") else IDLE

    await Reconciler(reconcile, _RETRY, pause_seconds=_LOOK_SECONDS).run(store.watch(Service))
