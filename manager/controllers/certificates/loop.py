"""The leader's loop: issues, orders, renews and deletes the certificates of routes.

Events only wake it. Each pass looks at the present state, in which an order is stored before its
challenge is answered, so a new leader goes on where the old one has stopped.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.certificates import hosts as certificates
from manager.certificates import privateca, upkeep
from manager.certificates.hosts import Source, managed, sources_of
from manager.certificates.settings import acme_account, issuer_settings, private_ca
from manager.controllers.certificates.child import run_job
from manager.controllers.certificates.messages import Failed, Job, Ordered, Result
from manager.controllers.certificates.outcomes import ERROR_CHARACTERS_MAX, record
from manager.proxy import table
from manager.store import Store
from manager.store.watch import Resync, Watch
from proto.aliases import module_getattr
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import WebSettings
from proto.routing.issuer import ACME
from proto.text import printable

if TYPE_CHECKING:
    from manager.controllers.context import Context

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

JOBS_MAX = 4
"""How many child processes run at once."""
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
        self._woken = asyncio.Event()
        # By host without `*.`, since a host and its wildcard share their DNS record.
        self._busy: set[str] = set()

    async def run(self) -> None:
        """Work until cancelled, which also ends the child processes."""
        kinds = (*table.KINDS, *certificates.KINDS, WebSettings)
        async with self._store.watch(*kinds) as watch, asyncio.TaskGroup() as group:
            group.create_task(self._follow(watch))
            while True:
                self._woken.clear()
                try:
                    seconds = self._start_jobs(await self._update_rows(), group)
                except SwarmError as error:
                    log.info("certificate_pass_failed", error=error.message)
                    seconds = RETRY_SECONDS
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._woken.wait()

    async def _follow(self, watch: Watch) -> None:
        async for events in watch:
            for event in events:
                if isinstance(event, Resync) or table.affects_table(event):
                    self._table = None
                    self._woken.set()
                elif not isinstance(event.new or event.old, table.KINDS):
                    self._woken.set()

    async def _update_rows(self) -> Mapping[str, Source]:
        """Do all that needs no ACME server."""
        store, now = self._store, self._clock.wall()
        view = store.view()
        self._table = self._table or table.route_table(view)
        sources = sources_of(view, self._table)
        due = upkeep.private_hosts_due(view, sources, now)
        for start in range(0, len(due), ISSUED_AT_ONCE):
            ca = private_ca(view)
            assert ca is not None, "this module is loaded once there is one"
            hosts = due[start : start + ISSUED_AT_ONCE]
            await store.batch(await asyncio.to_thread(privateca.issue, ca, hosts, now), upkeep.put)
        if early := upkeep.list_from_future(store.view(), now):
            await store.batch(early, upkeep.correct_times)
        if untidy := upkeep.untidy_ids(store.view(), sources, now):
            await store.batch(untidy, partial(upkeep.tidy, sources=sources))
        return sources

    def _start_jobs(self, sources: Mapping[str, Source], group: asyncio.TaskGroup) -> float:
        """Start the jobs that are due, and return the seconds until the next one is."""
        view, now = self._store.view(), self._clock.wall()
        settings, account = issuer_settings(view), acme_account(view)
        for due in upkeep.acme_agenda(view, sources, now):
            assert account is not None
            if due.at > now or len(self._busy) >= JOBS_MAX:
                return min(due.at - now, IDLE_SECONDS) if due.at > now else IDLE_SECONDS
            name, job = _REGISTRATION, Job(settings, account)
            if not due.is_order or (account.url and account.settings_version == settings.version):
                name = due.host.removeprefix("*.")
                job = Job(settings, account, managed(view, ACME, due.host), due.is_order)
            if name not in self._busy:
                self._busy.add(name)
                group.create_task(self._do(name, job))
        return IDLE_SECONDS

    async def _do(self, name: str, job: Job) -> None:
        host = job.certificate.host if job.certificate else ""

        async def store(message: Result | Ordered) -> None:
            await self._store.update(lambda tx: record(tx, job, message))
            if isinstance(message, Failed):
                log.warning(
                    "acme_request_failed",
                    host=host,
                    error=printable(message.message, ERROR_CHARACTERS_MAX),
                )
            else:
                log.info("acme_step_finished", host=host, step=type(message).__name__)

        try:
            await self._store.newest()  # A deposed leader must not order.
            await store(await run_job(job, store))
        except SwarmError as error:
            log.warning("acme_result_not_stored", host=host, error=error.message)
            await asyncio.sleep(UNSTORED_SECONDS)
        self._busy.remove(name)
        self._woken.set()


if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this module.
    __getattr__ = module_getattr(__name__)
