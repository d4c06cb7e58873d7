"""The leader's loop that gives databases their passwords."""

from __future__ import annotations

import asyncio
from functools import partial

import structlog

from manager.controllers.backups.orders import send_order
from manager.controllers.context import Context
from manager.databases.passwords import (
    REPORT_SECONDS,
    Attempt,
    Standstill,
    end_change,
    give_up,
    plan_attempt,
)
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from proto.channel.messages import Text
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.objects import LocalVolume, PasswordChange, Service
from proto.system.waiting import until_first
from worker.backups.messages import SetPassword

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TROUBLE_SECONDS_MAX = 60
"""How long attempts may fail before the updates go on without the change."""
_RECOVERY_SECONDS = 600
_LOOK_SECONDS, _PAUSE_SECONDS = 0.1, 2.0
_RUNS_MAX = 16
_RETRY = Retry("password_not_changed", 1.0, 30.0)


async def keep_passwords(context: Context) -> None:
    """Work until cancelled. Tasks change too often to be watched, so they are polled."""
    store, troubles = context.manager.store, dict[tuple[str, int], float]()
    queue = WorkQueue(partial(_change, context, troubles), _RETRY, runs_max=_RUNS_MAX)

    async def reconcile() -> Result:
        rows = list(store.view().table(PasswordChange))
        for key in troubles.keys() - {(row.id, row.version) for row in rows}:
            del troubles[key]
        queue.set_keys({row.id: row.version for row in rows})
        for row in rows:
            if (row.id, row.version) not in troubles:
                queue.wake(row.id)
        return IDLE

    loop = Reconciler(reconcile, _RETRY, pause_seconds=_LOOK_SECONDS)
    await until_first(loop.run(store.watch(PasswordChange, Service, LocalVolume)), queue.run())


async def _change(context: Context, troubles: dict[tuple[str, int], float], key: str) -> Result:
    """Take the next step; `troubles` has since when each change has been failing."""
    store, clock = context.manager.store, context.clock
    if (row := store.view().table(PasswordChange).get(key)) is None:
        return DONE
    attempt, began = plan_attempt(store.view(), row, clock.wall()), clock.monotonic()
    if attempt is Standstill.UPDATING or (attempt is Standstill.DOWN and not row.is_awaited):
        troubles.pop((key, row.version), None)
        return _LOOK_SECONDS if row.is_awaited else _PAUSE_SECONDS / 4
    if attempt is Standstill.UNUSED and not row.is_awaited:
        return REPORT_SECONDS
    reason, has_failed = "it does not run", False
    try:
        if isinstance(attempt, Attempt):
            await _send(context, attempt, _RECOVERY_SECONDS if row.digest else TROUBLE_SECONDS_MAX)
            log.info("database_password_changed", service=attempt.task.service_id)
        if isinstance(attempt, Attempt) or attempt is Standstill.OBSOLETE:
            task = attempt.task if isinstance(attempt, Attempt) else None
            await store.update(partial(end_change, row=row, task=task))
            return DONE
    except (SwarmError, TimeoutError) as error:
        reason, has_failed = reason_of(error), isinstance(error, RuntimeFailedError)
    if clock.monotonic() < troubles.setdefault((key, row.version), began) + TROUBLE_SECONDS_MAX:
        return _PAUSE_SECONDS if isinstance(attempt, Attempt) else _LOOK_SECONDS
    if row.is_awaited or has_failed:
        log.warning("password_not_changed", database=key, error=reason)
        await store.update(partial(give_up, row=row, reason=reason, has_failed=has_failed))
    return _PAUSE_SECONDS


async def _send(context: Context, attempt: Attempt, wait_seconds: int) -> None:
    node = context.manager.store.view().nodes.get(attempt.task.node_id)
    assert node is not None
    order = SetPassword(attempt.task.id, attempt.password, attempt.former, wait_seconds)
    async with asyncio.timeout(wait_seconds + TROUBLE_SECONDS_MAX):
        await send_order(context.services.backup_links(), node, order, Text)
