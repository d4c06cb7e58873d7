"""The leader's loops: scan pushed and running images, download advisories, remove what is stale.

Each pass looks only at the current state, so a new leader goes on where the old one has stopped.
"""

from __future__ import annotations

from functools import partial

from manager.access.places import collection_exists
from manager.controllers.context import Context, Services
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result
from manager.scanning.running import pushed_images, running_tasks
from manager.scanning.state import database_of, is_update_due, tidy_reports
from manager.store import Store, Transaction
from proto.clock import Clock
from proto.objects import Dismissal, ScanReport, VulnDatabase
from proto.system.waiting import until_first

PAUSE_SECONDS = 1.0
IDLE_SECONDS = 10.0
"""The time between passes while the state does not change, and always between clean-ups."""


async def keep_scans(context: Context) -> None:
    """Do the scanner's work, until cancelled."""
    store, services, clock = context.manager.store, context.services, context.clock
    retry = Retry("scanner_pass_failed", IDLE_SECONDS, level="info")
    scans = Reconciler(partial(_scan, services, store), retry, pause_seconds=PAUSE_SECONDS)
    downloads = Reconciler(
        partial(_download, services, store, clock), retry, pause_seconds=PAUSE_SECONDS
    )
    await until_first(
        scans.run(store.watch()),
        downloads.run(store.watch(VulnDatabase)),
        Reconciler(partial(_clean_up, store, clock), retry).run(),
    )


async def _scan(parts: Services, store: Store) -> Result:
    """Scan on push, and once there are advisories, whatever runs."""
    view = store.view()
    tasks = list(running_tasks(view)) if database_of(view).images else []
    pushed = list(pushed_images(view))
    if tasks or pushed:
        await parts.scanner().backlog.catch_up(view, tasks, pushed)
    return IDLE_SECONDS


async def _download(parts: Services, store: Store, clock: Clock) -> Result:
    if is_update_due(database_of(store.view()), clock.wall()):
        await parts.scanner().updates.download()
    return IDLE_SECONDS


async def _clean_up(store: Store, clock: Clock) -> Result:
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
    return IDLE_SECONDS
