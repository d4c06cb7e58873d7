"""Has standbys fetch the images of their volumes' services, and check their bind mounts."""

from __future__ import annotations

import asyncio

from manager.controllers.context import Context
from manager.controllers.replication.migrations import run_step
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import Result
from manager.replication.checks import StandbyCheck, list_standby_checks
from manager.replication.observations import Observations
from proto.errors import RuntimeFailedError
from proto.objects import ReplicatedVolume, Service
from proto.system.waiting import run_together
from worker.replication.messages import CheckTask

CHECKS_AT_ONCE_MAX = 8
REPEAT_SECONDS = 600.0
"""How often a check that has passed is repeated, since a user can remove the image."""
_CHECK_SECONDS_MAX = 3600.0
_RETRY = Retry("standby_not_prepared", 5.0, 300.0, level="info")
_PAUSE_SECONDS, _LIST_SECONDS = 1.0, 10.0


async def prepare_standbys(context: Context, seen: Observations) -> None:
    """Run the checks, and write their errors into `seen`, until cancelled."""
    store = context.manager.store
    orders: dict[StandbyCheck, CheckTask] = {}

    async def list_checks() -> Result:
        orders.clear()
        orders.update(list_standby_checks(store.view(), seen))
        seen.forget_checks({check.version_id for check in orders})
        queue.set_keys({check: order.auth for check, order in orders.items()}, cancel=True)
        return _LIST_SECONDS  # Tasks and nodes are not watched.

    async def run_check(check: StandbyCheck) -> Result:
        try:
            async with asyncio.timeout(_CHECK_SECONDS_MAX):
                await run_step(context, check.node_id, orders[check], lambda _: None)
        except RuntimeFailedError as error:
            seen.note_check(check.version_id, check.node_id, error.message)
            raise
        seen.note_check(check.version_id, check.node_id, "")
        return REPEAT_SECONDS

    queue = WorkQueue(run_check, _RETRY, runs_max=CHECKS_AT_ONCE_MAX)
    listing = Reconciler(list_checks, _RETRY, pause_seconds=_PAUSE_SECONDS)
    await run_together(listing.run(store.watch(ReplicatedVolume, Service)), queue.run())
