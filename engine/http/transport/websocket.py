"""Carries a conversation with a container's streams in a WebSocket, for clients in browsers."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager

from aiohttp import WSMsgType, web

from engine.http.transport.takeover import Conversation
from proto.errors import InvalidError
from proto.system.machine import create_socket_pair

PROTOCOL = "swarm"
"""A browser that offers its CSRF token as a subprotocol needs another one that the server picks."""

_READ_BYTES = 1 << 15
_MESSAGE_BYTES_MAX = 1 << 20


def offers_protocol(request: web.Request) -> bool:
    """Tell whether a handshake offers `PROTOCOL`."""
    offered = request.headers.get("Sec-WebSocket-Protocol", "").split(",")
    return PROTOCOL in map(str.strip, offered)


async def opened(
    request: web.Request,
) -> tuple[web.WebSocketResponse, AbstractAsyncContextManager[Conversation]]:
    """Answer a request with a WebSocket; return it, and the conversation that it carries.

    Raises:
        InvalidError: the client has not asked for one.
    """
    protocols = (PROTOCOL,) if offers_protocol(request) else ()
    websocket = web.WebSocketResponse(max_msg_size=_MESSAGE_BYTES_MAX, protocols=protocols)
    if not websocket.can_prepare(request).ok:
        raise InvalidError(
            "this endpoint requires a WebSocket: send the WebSocket handshake headers"
        )
    await websocket.prepare(request)
    return websocket, _carried(websocket)


@contextlib.asynccontextmanager
async def _carried(websocket: web.WebSocketResponse) -> AsyncIterator[Conversation]:
    """Yield one end of a pair of sockets, whose other end the WebSocket reads and writes."""
    own, far = create_socket_pair()
    reader, writer = await asyncio.open_unix_connection(sock=own)
    far_reader, far_writer = await asyncio.open_unix_connection(sock=far)
    receiving = asyncio.create_task(_receive(websocket, far_writer))
    sending = asyncio.create_task(_send(websocket, far_reader))
    try:
        yield Conversation(own, reader, writer)
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        writer.close()
        await sending
    finally:
        for task in (receiving, sending):
            task.cancel()
        writer.close()
        far_writer.close()
        await asyncio.gather(receiving, sending, websocket.close(), return_exceptions=True)


async def _receive(websocket: web.WebSocketResponse, far: asyncio.StreamWriter) -> None:
    """Pass on what the client sends; hang up when it has gone."""
    with contextlib.suppress(ConnectionError):
        async for message in websocket:
            if message.type in {WSMsgType.BINARY, WSMsgType.TEXT}:
                data = message.data
                far.write(data.encode() if isinstance(data, str) else data)
                await far.drain()
    far.close()


async def _send(websocket: web.WebSocketResponse, far: asyncio.StreamReader) -> None:
    with contextlib.suppress(ConnectionError):
        while data := await far.read(_READ_BYTES):
            await websocket.send_bytes(data)
