"""Answers requests that remove many things: with a report, or with a stream that ends in one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from aiohttp import web

from engine.convert.common import Json
from engine.gate.call import note_failure
from engine.http.requests import STREAMS, api_version_of, flag, json_response
from engine.http.transport.frames import JSON_LINES_TYPE, json_line
from engine.http.transport.streams import with_progress
from worker.images.api import ProgressMessage

Removed = Callable[[str], None]
"""Is called with the ID of each thing that was removed."""


async def with_report(
    request: web.Request, operation: Callable[[Removed], Awaitable[Json]]
) -> web.StreamResponse:
    """Answer a request that removes many things with a report of what was removed.

    With `?stream=1`, which came with version 1.56, the answer is a stream that names each of them
    when it is gone, and has the report at its end.

    Args:
        request: the request.
        operation: removes them. It gets a function that it calls with the ID of each.
    """
    if api_version_of(request) < (1, 56) or not flag(request, "stream"):
        return json_response(await operation(lambda _id: None))

    def streamed(show: Callable[[ProgressMessage], None]) -> Awaitable[Json]:
        return operation(lambda removed: show(ProgressMessage(status="Deleted", id=removed)))

    response = web.StreamResponse()
    response.content_type = JSON_LINES_TYPE
    lines = with_progress(
        streamed,
        finish=lambda report: json_line({"aux": report}),
        is_status_fixed=True,
        on_error=lambda: note_failure(request),
    )
    return await request.app[STREAMS].send(request, response, lines)
