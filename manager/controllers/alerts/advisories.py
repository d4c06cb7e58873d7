"""Asks the scanner for the critical findings of running services, when they may have changed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

import msgspec

from manager.access.rights import ADMINISTRATOR
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result
from manager.scanning.running import Running, running_tasks
from manager.scanning.services import service_subjects
from manager.scanning.state import database_of
from manager.scanning.subjects import Selection, Subject
from manager.store import View
from proto.images.scanning import VulnList
from proto.objects import ScanReport

PAUSE_SECONDS = 5.0
RECHECK_SECONDS = 600.0
"""How often a state that has not changed is looked at, since dismissals expire."""

Advisories = Mapping[str, tuple[str, ...]]
_CRITICAL = Selection(severity_min="critical")


def _list_subjects(view: View, now: float) -> tuple[list[Running], list[Subject]]:
    tasks = list(running_tasks(view))
    subjects = service_subjects(view, ADMINISTRATOR, tasks, now)
    return tasks, sorted(subjects, key=lambda subject: (subject.service, subject.report))


async def watch_advisories(context: Context, publish: Callable[[Advisories], None]) -> None:
    """Publish the critical advisories by service name, until cancelled."""
    store, clock = context.manager.store, context.clock
    version, looked_at = 0, 0.0
    asked: object = None
    known: Advisories = {}

    async def reconcile() -> Result:
        nonlocal version, looked_at, asked, known
        view, now = store.view(), clock.monotonic()
        if view.version != version or now > looked_at + RECHECK_SECONDS:
            tasks, subjects = await asyncio.to_thread(_list_subjects, view, clock.wall())
            question = (database_of(view).images, subjects, view.table(ScanReport))
            if question != asked:
                found = await _find_advisories(context, tasks, subjects)
                known = _keep_restarting(view, found, known, {s.service for s in subjects})
                publish(known)
            version, looked_at, asked = view.version, now, question
        return PAUSE_SECONDS

    await Reconciler(reconcile, Retry("advisories_not_checked", RECHECK_SECONDS / 10)).run()


def _keep_restarting(
    view: View, found: Advisories, known: Advisories, running: set[str]
) -> Advisories:
    """Keep the advisories of a service that is between two tasks."""
    waiting = {
        name: ids
        for name, ids in known.items()
        if name not in running
        and any(view.tasks.count("service_id", row.id) for row in view.services.find("name", name))
    }
    return {**waiting, **found}


async def _find_advisories(
    context: Context, tasks: list[Running], subjects: list[Subject]
) -> Advisories:
    if not subjects:
        return {}
    async with context.services.scanner().findings(subjects, tasks, _CRITICAL) as path:
        data = await asyncio.to_thread(path.read_bytes)
    found: dict[str, set[str]] = {}
    for row in msgspec.json.decode(data, type=VulnList).findings:
        for name in row.services:
            found.setdefault(name, set()).add(row.finding.id)
    return {name: tuple(sorted(ids)) for name, ids in found.items()}
