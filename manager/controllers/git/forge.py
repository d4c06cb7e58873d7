"""Delivers one status to a forge."""

from __future__ import annotations

import asyncio
from typing import NamedTuple
from urllib.parse import quote, urlencode

import aiohttp
import msgspec

from manager.git import forges, gitlab
from manager.git.forges import Endpoint, Forge, Reply, State, Status, Verdict
from manager.git.gitlab import Pipeline
from manager.git.jobs import Remote
from proto.errors import SwarmError, UnavailableError, reason_of
from worker.build.gitremote import is_same_origin
from worker.build.web import REDIRECTS_MAX, WebClient, find_redirect, open_client
from worker.images.distribution.dns import Resolver

REPORT_SECONDS_MAX = 30.0
REPLY_BYTES_MAX = 1 << 20
MERGE_REQUESTS_MAX = 5
"""How many open merge requests of one branch are looked at."""
SUPERSEDED_MAX = 5
"""How many older pipelines of one commit are looked at."""
_PAGE = 100


class Attempt(NamedTuple):
    """How the delivery of a status has ended.

    Attributes:
        endpoint: the one that has taken it.
        pause_seconds: how long the forge wants no further request; 0 for the usual backoff.
    """

    error: str = ""
    is_final: bool = True
    endpoint: Endpoint | None = None
    pause_seconds: float = 0.0


class _NotTakenError(Exception):
    def __init__(self, verdict: Verdict, reply: Reply) -> None:
        super().__init__(verdict)
        self.verdict, self.reply = verdict, reply


async def _read_body(response: aiohttp.ClientResponse) -> bytes:
    body = bytearray()
    while len(body) < REPLY_BYTES_MAX and (piece := await response.content.readany()):
        body += piece
    return bytes(body)


class _Api:
    """The API of one repository. No other server gets the token or the status."""

    def __init__(self, client: WebClient, endpoint: Endpoint, token: str) -> None:
        self._client, self._forge, self._root = client, endpoint.forge, endpoint.url
        self._headers = forges.build_headers(endpoint.forge, token)

    async def _send(self, path: str, query: str = "", body: bytes | None = None) -> Reply:
        """A renamed repository redirects, but at GitLab only a GET. So its address is kept."""
        for _ in range(REDIRECTS_MAX + 1):
            url = f"{self._root}{path}{query}"
            async with await self._client.send(url, self._headers, body) as response:
                target = find_redirect(response, url).partition("?")[0]
                is_moved = target.endswith(path)
                if not (is_moved and is_same_origin(url, target)):
                    data = await _read_body(response)
                    return Reply(response.status, response.headers, data, is_moved)
            self._root = target.removesuffix(path)
        raise UnavailableError(f"the server redirects more than {REDIRECTS_MAX} times")

    async def get[T](self, path: str, kind: type[T], **query: object) -> T:
        reply = await self._send(path, f"?{urlencode(query | {'per_page': _PAGE})}")
        if (verdict := forges.judge_reply(self._forge, reply)) is not Verdict.TAKEN:
            raise _NotTakenError(verdict, reply)
        try:
            return msgspec.json.decode(reply.body, type=kind)
        except msgspec.DecodeError, RecursionError:
            raise _NotTakenError(Verdict.ABSENT, reply) from None

    async def post(self, status: Status, pipeline: Pipeline | None = None) -> None:
        commit = pipeline.sha if pipeline else status.commit
        body = forges.encode_status(self._forge, status, pipeline)
        reply = await self._send(f"/statuses/{quote(commit, safe='')}", body=body)
        if (verdict := forges.judge_reply(self._forge, reply, status.state)) is not Verdict.TAKEN:
            raise _NotTakenError(verdict, reply)


async def _find_pipeline(api: _Api, status: Status) -> Pipeline | None:
    """Return the pipeline that stands for a commit, or None if nothing tests it.

    Raises:
        UnavailableError: its merge request has pipelines, but none for it.
    """
    pipelines = await api.get("/pipelines", list[Pipeline], sha=status.commit)
    own = gitlab.choose_pipeline(pipelines, status.ref)
    if not status.ref or (own is not None and own.is_for_merge_request):
        return own
    requests = await api.get(
        "/merge_requests", list[gitlab.MergeRequest], state="opened", source_branch=status.ref
    )
    requests = [row for row in requests if row.source_project_id == row.target_project_id]
    for request in requests[:MERGE_REQUESTS_MAX]:
        pipelines = await api.get(f"/merge_requests/{request.iid}/pipelines", list[Pipeline])
        newest = gitlab.choose_pipeline(pipelines, status.ref)
        if newest is not None and newest.is_for_merge_request:
            path = f"/repository/commits/{quote(newest.sha, safe='')}"
            is_merge = not newest.ref.endswith("/head")
            if is_merge and status.commit in (await api.get(path, gitlab.Commit)).parent_ids[1:]:
                return newest
            if own is None:
                raise UnavailableError(
                    f"merge request !{request.iid} has no pipeline for this commit yet"
                )
    return own


async def _list_jobs(api: _Api, pipeline: Pipeline) -> list[gitlab.Job]:
    path = f"/repository/commits/{quote(pipeline.sha, safe='')}/statuses"
    listed = await api.get(path, list[gitlab.Job], ref=pipeline.ref, pipeline_id=pipeline.id)
    return gitlab.list_own_jobs(pipeline, listed)


async def _cancel_superseded(api: _Api, status: Status, current: Pipeline) -> None:
    """End the status in older pipelines. A success there could hide the current one's failure."""
    pipelines = await api.get("/pipelines", list[Pipeline], sha=current.sha)
    ended = status._replace(state=State.CANCELLED, description=f"See pipeline {current.id}")
    for older in gitlab.list_superseded(pipelines, current)[:SUPERSEDED_MAX]:
        jobs = await _list_jobs(api, older)
        if any((job.name, job.status) == (status.context, gitlab.RUNNING) for job in jobs):
            await api.post(ended, older)


async def _post_to_gitlab(api: _Api, status: Status) -> None:
    """Add a status to the commit's pipeline, unless it would cover that pipeline's result."""
    pipeline, is_pending = await _find_pipeline(api, status), status.state is State.PENDING
    if pipeline is None and is_pending:
        # GitLab may be about to create the commit's pipeline, and ours would then never end.
        others = await api.get("/pipelines", list[Pipeline])
        if any(row.source != gitlab.EXTERNAL for row in others):
            return
    elif pipeline is not None and pipeline.status in gitlab.UNSUCCESSFUL:
        jobs = await _list_jobs(api, pipeline)
        if not any(job.name == status.context for job in jobs):
            if is_pending:
                return
            if not gitlab.keeps_its_result(pipeline, jobs):
                raise UnavailableError(
                    f"it would hide the result of pipeline {pipeline.id} ({pipeline.status})"
                )
    if pipeline is not None and not is_pending:
        await _cancel_superseded(api, status, pipeline)
    await api.post(status, pipeline)


async def send_status(
    remote: Remote, status: Status, known: Endpoint | None = None, *, now: float
) -> Attempt:
    """Offer a status to each API that the repository's server may have, `known` first."""
    endpoints = sorted(forges.list_endpoints(remote.url), key=lambda found: found != known)
    resolver, failures = None if remote.has_host_access else Resolver(), dict[Verdict, str]()
    try:
        async with (
            asyncio.timeout(REPORT_SECONDS_MAX),
            open_client(resolver, "cannot reach the server") as client,
        ):
            for endpoint in endpoints:
                api = _Api(client, endpoint, remote.credentials.token)
                try:
                    is_gitlab = endpoint.forge is Forge.GITLAB
                    await (_post_to_gitlab(api, status) if is_gitlab else api.post(status))
                except _NotTakenError as error:
                    reason = forges.explain_reply(endpoint.forge, error.verdict, error.reply.code)
                    if error.verdict is Verdict.LIMITED:
                        pause = forges.find_pause(error.reply, now)
                        return Attempt(reason, is_final=False, pause_seconds=pause)
                    failures.setdefault(error.verdict, reason)
                else:
                    return Attempt(endpoint=endpoint)
    except TimeoutError:
        return Attempt(
            f"the server did not respond within {REPORT_SECONDS_MAX:.0f} s", is_final=False
        )
    except (SwarmError, OSError) as error:
        return Attempt(reason_of(error), is_final=False)
    verdict = next(verdict for verdict in Verdict if verdict in failures)
    return Attempt(failures[verdict], is_final=verdict is not Verdict.BUSY)
