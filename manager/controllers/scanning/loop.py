"""The leader's loops: scan pushed and running images, download advisories, remove what is stale.

Each pass looks only at the current state, so a new leader goes on where the old one has stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.access.places import collection_exists
from manager.controllers.context import Context, Services
from manager.scanning.running import pushed_images, running_tasks
from manager.scanning.state import database_of, is_update_due, tidy_reports
from manager.store import Store, Transaction
from proto.aliases import module_getattr
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import Dismissal, ScanReport
from proto.system.waiting import until_first

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PAUSE_SECONDS = 1.0
IDLE_SECONDS = 10.0
"""The time between passes while the state does not change, and always between clean-ups."""


async def keep_scans(context: Context) -> None:
    """Do the scanner's work, until cancelled."""
    store, services, clock = context.manager.store, context.services, context.clock
    await until_first(
        _repeat(store, partial(_scan, services, store), PAUSE_SECONDS),
        _repeat(store, partial(_download, services, store, clock), PAUSE_SECONDS),
        _repeat(store, partial(_clean_up, store, clock), IDLE_SECONDS),
    )


async def _repeat(store: Store, step: Callable[[], Awaitable[None]], pause_seconds: float) -> None:
    now = asyncio.get_running_loop().time
    while True:
        version, started = store.view().version, now()
        try:
            await step()
        except SwarmError as error:
            log.info("scanner_pass_failed", error=error.message)
            await asyncio.sleep(IDLE_SECONDS)
        await asyncio.sleep(pause_seconds)
        while store.view().version == version and now() < started + IDLE_SECONDS:  # noqa: ASYNC110 -- any change counts
            await asyncio.sleep(PAUSE_SECONDS)


async def _scan(parts: Services, store: Store) -> None:
    """Scan on push, and once there are advisories, whatever runs."""
    view = store.view()
    tasks = list(running_tasks(view)) if database_of(view).images else []
    pushed = list(pushed_images(view))
    if tasks or pushed:
        await parts.scanner().backlog.catch_up(view, tasks, pushed)


async def _download(parts: Services, store: Store, clock: Clock) -> None:
    if is_update_due(database_of(store.view()), clock.wall()):
        await parts.scanner().updates.download()


async def _clean_up(store: Store, clock: Clock) -> None:
    view, now = store.view(), clock.wall()
    reports = view.table(ScanReport)
    running = (
        {task.key for task in running_tasks(view)} if any(row.tasks for row in reports) else ()
    )

    def change(tx: Transaction, item: tuple[str, ScanReport | None]) -> None:
        report_id, new = item
        if tx.table(ScanReport).get(report_id) != reports.get(report_id):
            return  # It was scanned again meanwhile.
        if new is None:
            tx.delete(ScanReport, report_id)
        else:
            tx.update(new)

    def remove(tx: Transaction, row: Dismissal) -> None:
        if row.id in tx.table(Dismissal):
            tx.delete(Dismissal, row.id)

    if changes := tidy_reports(view, running, now):
        await store.batch(changes.items(), change)
    dismissals = view.table(Dismissal)
    if stale := [
        row
        for row in dismissals
        if row.expires_at <= now or not collection_exists(view, row.collection)
    ]:
        await store.batch(stale, remove)


if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this module.
    __getattr__ = module_getattr(__name__)
