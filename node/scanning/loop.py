"""The leader's loops: scan pushed and running images, download advisories, remove what is stale.

Each pass looks only at the current state, so a new leader goes on where the old one has stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol

import structlog

from manager.access.places import collection_exists
from manager.store import Store, Transaction
from manager.vulns.running import pushed_images, running_tasks
from manager.vulns.state import database_of, next_update_at, tidy_reports
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import Dismissal, ScanReport

if TYPE_CHECKING:
    from node.manager import Manager
    from node.scanning.scanner import Scanner

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PAUSE_SECONDS = 1.0
IDLE_SECONDS = 10.0
"""The time between passes while the state does not change, and always between clean-ups."""


class _Parts(Protocol):
    def scanner(self) -> Scanner: ...


async def run(parts: _Parts, manager: Manager, clock: Clock) -> None:
    """Do the scanner's work whenever this manager leads, until cancelled."""
    store = manager.store
    while True:
        term = await store.role_changed(0)
        async with asyncio.TaskGroup() as group:
            steps = (
                (partial(_scan, parts, store), PAUSE_SECONDS),
                (partial(_download, parts, store, clock), PAUSE_SECONDS),
                (partial(_clean_up, store, clock), IDLE_SECONDS),
            )
            tasks = [group.create_task(_repeat(store, *step)) for step in steps]
            await store.role_changed(term)
            for task in tasks:
                task.cancel()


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


async def _scan(parts: _Parts, store: Store) -> None:
    """Scan on push, and once there are advisories, whatever runs."""
    view = store.view()
    tasks = list(running_tasks(view)) if database_of(view).images else []
    pushed = list(pushed_images(view))
    if tasks or pushed:
        await parts.scanner().backlog.catch_up(view, tasks, pushed)


async def _download(parts: _Parts, store: Store, clock: Clock) -> None:
    due_at = next_update_at(database_of(store.view()))
    if due_at is not None and due_at <= clock.wall():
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
