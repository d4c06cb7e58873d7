"""One request to another node over a relayed connection, whose response the manager reads itself.

The client's connection then stays with the manager. So a node cannot set a browser's headers or
answer its later requests, and never sees its credentials.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from http import HTTPStatus

from aiohttp import web

from engine.relayupload import status_in
from engine.requests import STREAMS
from nodeport.relay.api import NodeConnection
from proto.errors import UnavailableError

WHOLE_BYTES_MAX = 32 * 1024 * 1024
"""How large a node's response may be that a manager reads into its memory."""

_PIECE_BYTES = 1 << 16
_CLOSE_SECONDS_MAX = 1.0
_HEADER = re.compile(rb"\r\n([A-Za-z-]+): *([ -~]*)(?=\r\n)")
_PASSED_HEADERS = ("content-type", "x-docker-container-path-stat")
_LOST = "lost the connection to the node"


class NodeResponse:
    """The head of a node's response, and the way to its body."""

    def __init__(self, head: bytes, reader: asyncio.StreamReader, *, has_body: bool) -> None:
        """Parse the head; the names in `headers` are in lower case."""
        self.status = status_in(head)
        self.headers = {k.decode().lower(): v.decode() for k, v in _HEADER.findall(head)}
        self._reader = reader
        is_empty = not has_body or self.status in {HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED}
        length = "0" if is_empty else self.headers.get("content-length", "")
        self.length = int(length) if re.fullmatch("[0-9]{1,18}", length) else None

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Yield the body.

        Raises:
            UnavailableError: it is incomplete.
        """
        reader, left = self._reader, self.length or 0
        is_chunked = self.length is None and "transfer-encoding" in self.headers
        is_until_end = self.length is None and not is_chunked
        try:
            while is_until_end and (data := await reader.read(_PIECE_BYTES)):
                yield data
            while left or (is_chunked and (left := await self._chunk_size())):
                if not (data := await reader.read(min(left, _PIECE_BYTES))):
                    raise UnavailableError(_LOST)
                left -= len(data)
                yield data
                if is_chunked and not left:
                    await reader.readline()
        except (ConnectionError, ValueError):
            raise UnavailableError(_LOST) from None

    async def _chunk_size(self) -> int:
        size = int(await self._reader.readline(), 16)
        if size < 0:
            raise UnavailableError(_LOST)
        return size

    async def read(self) -> bytes:
        """Return the whole body.

        Raises:
            UnavailableError: it is incomplete or too large.
        """
        body = bytearray()
        async with contextlib.aclosing(self.pieces()) as pieces:
            async for piece in pieces:
                body += piece
                if len(body) > WHOLE_BYTES_MAX:
                    raise UnavailableError("the response from the node is too long")
        return bytes(body)


@contextlib.asynccontextmanager
async def exchanged(
    connection: NodeConnection, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> AsyncIterator[NodeResponse]:
    """Send a request, and yield the response.

    Raises:
        UnavailableError: the node does not respond.
    """
    sent = {**headers, "Host": "swarm", "Content-Length": str(len(body))}
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in sent.items())]
    first = "\r\n".join([*lines, "", ""]).encode(errors="surrogateescape") + body
    own, relayed = socket.socketpair()
    with own, relayed:
        relayed.setblocking(False)
        relaying = asyncio.create_task(connection.relay(relayed, first))
        relaying.add_done_callback(lambda _: _hang_up(relayed))
        try:
            reader, writer = await asyncio.open_unix_connection(sock=own.dup())
            try:
                yield NodeResponse(await _head(reader), reader, has_body=method != "HEAD")
            finally:
                writer.transport.abort()
            _hang_up(own)
            await asyncio.wait([relaying], timeout=_CLOSE_SECONDS_MAX)  # It can be used again then.
        finally:
            relaying.cancel()
            await asyncio.gather(relaying, return_exceptions=True)


def _hang_up(connected: socket.socket) -> None:
    with contextlib.suppress(OSError):  # It is closed already.
        connected.shutdown(socket.SHUT_RDWR)


async def _head(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.readuntil(b"\r\n\r\n")
    except (EOFError, asyncio.LimitOverrunError, ConnectionError):
        raise UnavailableError(_LOST) from None


async def passed_back(request: web.Request, answer: NodeResponse) -> web.StreamResponse:
    """Give a client the status, the type and the body of a node's response."""
    headers = {name: answer.headers[name] for name in _PASSED_HEADERS if name in answer.headers}
    status = answer.status if answer.status >= HTTPStatus.OK else HTTPStatus.BAD_GATEWAY
    if answer.length is not None and answer.length <= _PIECE_BYTES:
        return web.Response(status=status, headers=headers, body=await answer.read())
    response = web.StreamResponse(status=status, headers=headers)
    try:
        return await request.app[STREAMS].send(request, response, answer.pieces())
    except UnavailableError:
        if request.transport is not None:
            request.transport.abort()  # It is too late for an error response.
        raise
