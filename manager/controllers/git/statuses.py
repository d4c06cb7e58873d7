"""Reports the outcomes of deployments to their forges. No deployment waits for this loop."""

from __future__ import annotations

from manager.controllers.context import Context
from manager.controllers.git.forge import Attempt, send_status
from manager.git import statuses
from manager.git.forges import Endpoint
from manager.git.jobs import find_remote
from manager.git.polls import find_collection
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import IDLE, Result
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import get_source
from proto.errors import SwarmError, UnavailableError
from proto.objects import BackupKeys, GitDeployment, StackSource
from proto.system.waiting import until_first

REPORTS_MAX = 16
"""How many stacks report at once; half for one collection."""
_PAUSE_SECONDS = 0.5
_RETRY = Retry("status_not_reported", 5.0, 600.0, "info")


async def keep_reporting(context: Context) -> None:
    """Send each status that is due, until cancelled."""
    await _Reporter(context).run()


class _Reporter:
    """The keys of its queue are the names of stacks, so a stack's statuses go out in order."""

    def __init__(self, context: Context) -> None:
        self._clock = context.clock
        self._store = context.manager.store
        self._loop = Reconciler(self._reconcile, _RETRY, pause_seconds=_PAUSE_SECONDS)
        self._queue = WorkQueue(
            self._report,
            _RETRY,
            runs_max=REPORTS_MAX,
            find_holder=lambda stack: find_collection(self._store.view(), stack),
        )
        self._endpoints: dict[str, Endpoint | None] = {}

    async def run(self) -> None:
        watch = self._store.watch(StackSource, GitDeployment, BackupKeys)
        await until_first(self._loop.run(watch), self._queue.run())

    def _list_due(self, source: StackSource | None) -> list[statuses.Report]:
        view = self._store.view()
        if source is None or awaits_takeover(view):
            return []
        return statuses.list_due(view, source, self._clock.wall())

    async def _reconcile(self) -> Result:
        sources = self._store.view().table(StackSource)
        self._endpoints = {key: value for key, value in self._endpoints.items() if key in sources}
        # A new status or new settings end a backoff.
        self._queue.set_keys(
            {
                source.id: (due[0], (sources.get(source.parent) or source).credentials)
                for source in sources
                if (due := self._list_due(source))
            }
        )
        return IDLE

    async def _report(self, stack: str) -> Result:
        source = get_source(self._store.view(), stack)
        if source is None or not (due := self._list_due(source)):
            return IDLE
        report = due[0]
        try:
            now = self._clock.wall()
            remote = find_remote(self._store.view(), source, now)
            attempt = await send_status(remote, report.status, self._endpoints.get(stack), now=now)
        except SwarmError as error:
            attempt = Attempt(error.message, is_final=False)
        self._endpoints[stack] = attempt.endpoint or self._endpoints.get(stack)
        await self._store.update(
            lambda tx: statuses.record_attempt(tx, report, attempt.error, is_final=attempt.is_final)
        )
        if not (attempt.is_final or attempt.pause_seconds):
            raise UnavailableError(attempt.error)
        return attempt.pause_seconds
