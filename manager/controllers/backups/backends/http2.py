"""The leader's end of a connection with restic: HTTP/2 behind the request filter."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable

from manager.backups.targets.requestfilter import RequestFilter
from worker.backups.http2 import Exchange, serve_requests


async def serve_http2(
    client: socket.socket, requests: RequestFilter, handle: Callable[[Exchange], Awaitable[None]]
) -> None:
    """Answer the requests that pass a filter, until the client has gone or `handle` raises."""
    await serve_requests(client, handle, lambda data: (bytes(p.data) for p in requests.feed(data)))
