"""Reports the outcomes of deployments to their forges. No deployment waits for this loop."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from manager.controllers.context import Context
from manager.git import forges, statuses
from manager.git.forges import Endpoint, Status, Verdict
from manager.git.jobs import Remote, find_remote
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import IDLE, Result
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import get_source
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.objects import BackupKeys, GitDeployment, StackSource
from proto.system.waiting import until_first
from worker.build.gitremote import is_same_origin
from worker.build.web import REDIRECTS_MAX, WebClient, find_redirect, open_client
from worker.images.distribution.dns import Resolver

REPORTS_MAX = 8
"""How many stacks report at once."""
REPORT_SECONDS_MAX = 30.0
_PAUSE_SECONDS = 0.5
_RETRY = Retry("status_not_reported", 5.0, 600.0, "info")


class Attempt(NamedTuple):
    """How the delivery of a status has ended; `endpoint` is the one that has taken it."""

    error: str = ""
    is_final: bool = True
    endpoint: Endpoint | None = None


async def _post(
    client: WebClient, endpoint: Endpoint, token: str, status: Status
) -> tuple[Verdict, int]:
    """The API of a renamed repository redirects. No other server gets the token or the status."""
    url, forge = endpoint.url + status.commit, endpoint.forge
    headers, body = forges.build_headers(forge, token), forges.encode_status(forge, status)
    for _ in range(REDIRECTS_MAX + 1):
        async with await client.send(url, headers, body) as response:
            target = find_redirect(response, url)
        if not (is_same_origin(url, target) and target.endswith(f"/statuses/{status.commit}")):
            code = response.status
            return forges.judge_response(forge, status.state, code, response.headers), code
        url = target
    raise UnavailableError(f"the server redirects more than {REDIRECTS_MAX} times")


async def send_status(remote: Remote, status: Status, known: Endpoint | None = None) -> Attempt:
    """Offer a status to each API that the repository's server may have, `known` first."""
    endpoints = sorted(forges.list_endpoints(remote.url), key=lambda found: found != known)
    resolver, failures = None if remote.has_host_access else Resolver(), dict[Verdict, str]()
    try:
        async with (
            asyncio.timeout(REPORT_SECONDS_MAX),
            open_client(resolver, "cannot reach the server") as client,
        ):
            for endpoint in endpoints:
                verdict, code = await _post(client, endpoint, remote.credentials.token, status)
                if verdict is Verdict.TAKEN:
                    return Attempt(endpoint=endpoint)
                failures.setdefault(verdict, forges.explain_response(endpoint.forge, verdict, code))
    except TimeoutError:
        return Attempt(
            f"the server did not respond within {REPORT_SECONDS_MAX:.0f} s", is_final=False
        )
    except (SwarmError, OSError) as error:
        return Attempt(reason_of(error), is_final=False)
    verdict = next(v for v in (Verdict.BUSY, Verdict.REFUSED, Verdict.ABSENT) if v in failures)
    return Attempt(failures[verdict], is_final=verdict is not Verdict.BUSY)


async def keep_reporting(context: Context) -> None:
    """Send each status that is due, until cancelled."""
    await _Reporter(context).run()


class _Reporter:
    """The keys of its queue are the names of stacks, so a stack's statuses go out in order."""

    def __init__(self, context: Context) -> None:
        self._clock = context.clock
        self._store = context.manager.store
        self._loop = Reconciler(self._reconcile, _RETRY, pause_seconds=_PAUSE_SECONDS)
        self._queue = WorkQueue(self._report, _RETRY, runs_max=REPORTS_MAX)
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
            remote = find_remote(self._store.view(), source, self._clock.wall())
            attempt = await send_status(remote, report.status, self._endpoints.get(stack))
        except SwarmError as error:
            attempt = Attempt(error.message, is_final=False)
        self._endpoints[stack] = attempt.endpoint or self._endpoints.get(stack)
        await self._store.update(
            lambda tx: statuses.record_attempt(tx, report, attempt.error, is_final=attempt.is_final)
        )
        if not attempt.is_final:
            raise UnavailableError(attempt.error)
        return 0.0
