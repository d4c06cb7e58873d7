"""Asks the destination of a move whether it can run the tasks. The next leader asks again."""

from __future__ import annotations

import asyncio
from functools import partial

from manager.controllers.context import Context
from manager.controllers.replication.migrations import RECONNECT_SECONDS_MAX, run_step
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import DONE, Result
from manager.replication.checks import end_check, list_checks
from manager.replication.groups import name_node
from manager.replication.observations import Observations
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.objects import VolumeOperation

_CHECK_SECONDS_MAX = 900.0
_RETRY_SECONDS = 0.5


async def check_destination(
    context: Context, operation: VolumeOperation, seen: Observations
) -> None:
    """Run the checks of a move, and store their result."""
    store = context.manager.store
    try:
        async with asyncio.timeout(_CHECK_SECONDS_MAX):
            error = await _find_error(context, operation)
    except TimeoutError:
        error = (
            f"node {name_node(store.view(), operation.destination)} did not get the images in time"
        )

    async def record() -> Result:
        await store.update(partial(end_check, operation_id=operation.id, error=error, seen=seen))
        return DONE

    await Reconciler(record, Retry("move_check_not_stored", _RETRY_SECONDS, level="debug")).run()


async def _find_error(context: Context, operation: VolumeOperation) -> str:
    deadline = context.clock.monotonic() + RECONNECT_SECONDS_MAX
    while True:
        try:
            for check in list_checks(context.manager.store.view(), operation):
                await run_step(context, operation.destination, check, lambda _: None)
        except (SwarmError, OSError) as error:
            if isinstance(error, RuntimeFailedError) or context.clock.monotonic() > deadline:
                return reason_of(error)
            await asyncio.sleep(_RETRY_SECONDS)
        else:
            return ""
