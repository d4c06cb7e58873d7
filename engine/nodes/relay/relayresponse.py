"""Passes on another node's response, which the manager reads itself.

The client's connection then stays with the manager. So a node cannot set a browser's headers or
answer its later requests, and never sees its credentials.
"""

from __future__ import annotations

from http import HTTPStatus

from aiohttp import web

from engine.gate.call import CALL
from engine.http.requests import STREAMS
from engine.nodes.relay.client import NodeResponse
from proto.errors import UnavailableError

_PIECE_BYTES = 1 << 16
_PASSED_HEADERS = ("content-type", "x-docker-container-path-stat")


async def passed_back(request: web.Request, answer: NodeResponse) -> web.StreamResponse:
    """Give a client the status, the type and the body of a node's response."""
    headers = {name: answer.headers[name] for name in _PASSED_HEADERS if name in answer.headers}
    status = answer.status if answer.status >= HTTPStatus.OK else HTTPStatus.BAD_GATEWAY
    if request[CALL].is_concealed or (answer.length is not None and answer.length <= _PIECE_BYTES):
        return web.Response(status=status, headers=headers, body=await answer.read())
    response = web.StreamResponse(status=status, headers=headers)
    try:
        return await request.app[STREAMS].send(request, response, answer.pieces())
    except UnavailableError:
        if request.transport is not None:
            request.transport.abort()  # It is too late for an error response.
        raise
