"""The leader's loop: issues, orders, renews and deletes the certificates of routes.

Events only wake it. Each pass looks at the present state, in which an order is stored before its
challenge is answered, so a new leader goes on where the old one has stopped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.certificates import hosts as certificates
from manager.certificates import privateca, selfcheck, upkeep
from manager.certificates.hosts import Source, managed, sources_of
from manager.certificates.settings import acme_account, issuer_settings, private_ca
from manager.controllers.certificates import messages, probe
from manager.controllers.certificates.child import run_job
from manager.controllers.certificates.messages import Failed, Job, Ordered
from manager.controllers.certificates.outcomes import ERROR_CHARACTERS_MAX, record
from manager.proxy import table
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, Result
from manager.store import Store
from manager.store.backup_sets import is_isolated
from manager.store.watch import Event, Resync
from proto.clock import Clock
from proto.objects import Cluster, WebSettings
from proto.routing.issuer import ACME
from proto.system.waiting import until_clock_jumps, until_first
from proto.text import printable

if TYPE_CHECKING:
    from manager.controllers.context import Context

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

JOBS_MAX = 4
"""How many child processes run at once."""
SELF_CHECKS_MAX = 3
"""How many run at once; each may occupy a thread for a DNS lookup."""
ISSUED_AT_ONCE = 100
IDLE_SECONDS = 60.0
RETRY_SECONDS = 1.0
UNSTORED_SECONDS = 30.0
"""The pause after a job whose result could not be stored, so that no backoff is stored either."""

_REGISTRATION = ""


async def keep_certificates(context: Context) -> None:
    """Issue and renew the certificates of routes, until cancelled."""
    await CertificateKeeper(context.manager.store, context.clock).run()


class CertificateKeeper:
    """The loop of one term."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._table: table.RouteTable | None = None
        self._sources: Mapping[str, Source] = {}
        self._loop = Reconciler(
            self._reconcile,
            Retry("certificate_pass_failed", RETRY_SECONDS, level="info"),
            is_relevant=self._note_events,
        )
        # By host without `*.`, since a host and its wildcard share their DNS record.
        self._jobs = WorkQueue(
            self._run_job,
            Retry("acme_result_not_stored", UNSTORED_SECONDS),
            runs_max=JOBS_MAX,
            on_finish=self._loop.wake,
        )
        self._names: dict[str, selfcheck.NameHistory] = {}
        self._self_checks = WorkQueue(
            self._check_name,
            Retry("self_check_not_stored", UNSTORED_SECONDS),
            runs_max=SELF_CHECKS_MAX,
        )

    async def run(self) -> None:
        """Work until cancelled, which also ends the child processes."""
        watch = self._store.watch(*table.KINDS, *certificates.KINDS, WebSettings, Cluster)
        await until_first(
            self._loop.run(watch), self._jobs.run(), self._self_checks.run(), self._follow_clock()
        )

    async def _follow_clock(self) -> None:
        while True:
            await until_clock_jumps(self._clock)
            self._loop.wake()

    def _note_events(self, events: Sequence[Event]) -> bool:
        """Drop the route table if events outdate it; tell whether they call for a pass."""
        is_relevant = False
        for event in events:
            if isinstance(event, Resync) or table.affects_table(event):
                self._table = None
                return True
            is_relevant |= not isinstance(event.new or event.old, table.KINDS)
        return is_relevant

    async def _reconcile(self) -> Result:
        self._sources = await self._update_rows()
        jobs, seconds = self._list_jobs()
        # A job whose result was not stored keeps its place, which spares the CA's rate limits.
        # The others follow the agenda, which has renewals first.
        names = sorted(jobs, key=lambda name: name not in self._jobs)
        self._jobs.set_keys(dict.fromkeys(names[:JOBS_MAX]))
        view = self._store.view()
        failing = () if is_isolated(view) else selfcheck.list_failing_hosts(view, self._sources)
        self._names = {host: self._names.get(host) or selfcheck.NameHistory() for host in failing}
        self._self_checks.set_keys(dict.fromkeys(failing))
        return seconds

    async def _check_name(self, host: str) -> Result:
        """End the backoff of a host whose name has begun to lead to the cluster."""
        leads_here = await probe.leads_here(host, certificates.acme_thumbprint(self._store.view()))
        row, history = managed(self._store.view(), ACME, host), self._names.get(host)
        now = self._clock.monotonic()
        if row is None or history is None:
            return selfcheck.SELF_CHECK_SECONDS
        if history.is_order_due(row.retry, now, leads_here=leads_here):
            await self._store.update(partial(selfcheck.end_backoff, host=host))
            history.record_order(now)
            log.info("name_reached_cluster", host=host)
        return selfcheck.SELF_CHECK_SECONDS

    async def _update_rows(self) -> Mapping[str, Source]:
        """Do all that needs no ACME server."""
        store, now = self._store, self._clock.wall()
        view = store.view()
        self._table = self._table or table.route_table(view)
        sources = sources_of(view, self._table)
        if upkeep.is_ca_early(view, now):
            await store.update(upkeep.backdate_ca)
        due = upkeep.private_hosts_due(view, sources, now)
        for start in range(0, len(due), ISSUED_AT_ONCE):
            ca = private_ca(view)
            assert ca is not None, "this module is loaded once there is one"
            hosts, ends = due[start : start + ISSUED_AT_ONCE], upkeep.list_future_ends(view, now)
            rows = await asyncio.to_thread(privateca.issue, ca, hosts, now, ends)
            await store.batch(rows, upkeep.put)
        if early := upkeep.list_from_future(store.view(), now):
            await store.batch(early, upkeep.correct_times)
        if untidy := upkeep.untidy_ids(store.view(), sources, now):
            await store.batch(untidy, partial(upkeep.tidy, sources=sources))
        return sources

    def _list_jobs(self) -> tuple[dict[str, Job], float]:
        """Return the jobs that are due, and the seconds until the next one is."""
        view, now, jobs = self._store.view(), self._clock.wall(), dict[str, Job]()
        settings, account = issuer_settings(view), acme_account(view)
        for due in () if is_isolated(view) else upkeep.acme_agenda(view, self._sources, now):
            assert account is not None
            if due.at > now:
                return jobs, min(due.at - now, IDLE_SECONDS)
            name, job = _REGISTRATION, Job(settings, account)
            if not due.is_order or (account.url and account.settings_version == settings.version):
                name = due.host.removeprefix("*.")
                job = Job(settings, account, managed(view, ACME, due.host), due.is_order)
            jobs.setdefault(name, job)
        return jobs, IDLE_SECONDS

    async def _run_job(self, name: str) -> Result:
        await self._store.newest()  # A deposed leader must not order.
        if (job := self._list_jobs()[0].get(name)) is None:
            return DONE
        host = job.certificate.host if job.certificate else ""

        async def store(message: messages.Result | Ordered) -> None:
            await self._store.update(lambda tx: record(tx, job, message))
            if isinstance(message, Failed):
                log.warning(
                    "acme_request_failed",
                    host=host,
                    error=printable(message.message, ERROR_CHARACTERS_MAX),
                )
            else:
                log.info("acme_step_finished", host=host, step=type(message).__name__)

        await store(await run_job(job, store))
        return DONE
