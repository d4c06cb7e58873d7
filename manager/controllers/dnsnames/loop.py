"""The leader's loop: keeps the names at the addresses of the nodes whose proxy serves."""

from __future__ import annotations

import math
from functools import partial

import structlog
from msgspec.structs import replace

from manager.certificates.settings import issuer_settings
from manager.controllers.context import Context
from manager.controllers.dnsnames.child import run_job
from manager.controllers.dnsnames.messages import Job
from manager.dnsnames import state
from manager.dnsnames.roster import Roster
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from proto.objects import BackupKeys, Cluster, IssuerSettings, Node, ProxySettings
from proto.system.backoff import compute_pause

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

COMPARE_SECONDS = 300.0
SECOND_LOOK_SECONDS = 60.0
"""When a new leader compares again, since a request of the former one may have arrived late."""
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 5.0, 60.0
_PAUSE_SECONDS = 0.2


async def keep_names(context: Context) -> None:
    """Work until cancelled."""
    watch = context.manager.store.watch(Cluster, Node, ProxySettings, IssuerSettings, BackupKeys)
    retry = Retry("dns_names_not_stored", 1.0, 15.0)
    await Reconciler(_Keeper(context).reconcile, retry, pause_seconds=_PAUSE_SECONDS).run(watch)


class _Keeper:
    def __init__(self, context: Context) -> None:
        self._store, self._clock, self._roster = context.manager.store, context.clock, Roster()
        self._last: Job | None = None
        self._repeat_at = self._limited_until = -math.inf
        self._failures = 0

    async def reconcile(self) -> Result:
        store, view = self._store, self._store.view()
        settings, known = issuer_settings(view).dns, state.get_state(view)
        if not settings.names or state.is_held(view):
            if known.names and not settings.names:
                await store.update(partial(state.record_names, names=(), may_forget=False))
            self._last = None
            return IDLE
        if not state.list_node_addresses(view).issubset(known.own):
            await store.update(state.claim_addresses)
            return 0.0
        now = self._clock.monotonic()
        verdict = self._roster.judge(view, frozenset(known.own), now)
        job = Job(
            settings, settings.names, sorted(verdict.serving), sorted(verdict.gone), known.own
        )
        is_done = job == self._last and len(known.names) == len(settings.names)
        due_at = max(self._repeat_at if is_done else now, self._limited_until)
        if due_at > now:
            return min(due_at, verdict.due_at) - now
        await self._run(job)
        return 0.0

    async def _run(self, job: Job) -> None:
        await self._store.newest()  # A deposed leader must not write.
        report = await run_job(job)
        errors = [row.error for row in report.names if row.error]
        pause = COMPARE_SECONDS if self._repeat_at > -math.inf else SECOND_LOOK_SECONDS
        if errors:
            log.warning("dns_names_not_updated", error=errors[0])
            pause = compute_pause(self._failures, RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
        elif job != self._last:
            log.info("dns_names_updated", serving=job.serving, gone=job.gone)
        self._failures = self._failures + 1 if errors else 0
        now = self._clock.monotonic()
        self._last, self._repeat_at = job, now + pause
        self._limited_until = now + report.retry_seconds
        former = {row.name: row for row in state.get_state(self._store.view()).names}
        names = [
            replace(former.get(row.name, row), error=row.error) if row.error else row
            for row in report.names
        ]
        # Only a comparison that has changed nothing shows that no late request is on its way.
        may_forget = list(former.values()) == names and pause == COMPARE_SECONDS
        await self._store.update(partial(state.record_names, names=names, may_forget=may_forget))
