"""Relays an upload to another node, and returns that node's short response."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Mapping

from aiohttp import web

from nodeport.relay.api import NodeConnection

ANSWER_BYTES_MAX = 1 << 20
"""How long the answer to an upload may be. Those of honest nodes are empty, or name an error."""

_MEDIA_TYPE = re.compile(r"[\w.+-]+/[\w.+-]+")


async def put(
    connection: NodeConnection,
    path: str,
    body: AsyncIterator[bytes],
    headers: Mapping[str, str] = {},
) -> web.Response:
    """Send a PUT request to a node, and return its answer.

    Raises:
        UnavailableError: the connection broke, or the answer has no end.
    """
    from engine.nodes.relay.client import send_upload  # noqa: PLC0415 -- loads h11

    async with send_upload(connection, path, headers, body) as response:
        media_type = _MEDIA_TYPE.match(response.headers.get("content-type", ""))
        return web.Response(
            status=response.status,
            body=await response.read(ANSWER_BYTES_MAX),
            content_type=media_type[0] if media_type else "application/octet-stream",
        )
