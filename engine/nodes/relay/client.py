"""Sends one request to another node over a relayed connection, and reads the response."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

import structlog

from engine.nodes.relay.messages import (
    CONNECTION_LOST,
    HEAD_BYTES_MAX,
    HEAD_END,
    RequestEncoder,
    ResponseParser,
    encode_request,
)
from nodeport.relay.api import NodeConnection, enlarge_buffer
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.system.machine import create_socket_pair
from proto.system.waiting import cancel_tasks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

WHOLE_BYTES_MAX = 32 * 1024 * 1024
"""How large a node's response may be that a manager reads into its memory."""

_PIECE_BYTES = 1 << 18
_CLOSE_SECONDS_MAX = 1.0


class _SocketReader:
    """Reads without a buffer. h11 has one, and a second would copy each large body twice more."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected

    async def read(self, size: int) -> bytes:
        await asyncio.sleep(0)  # Nothing else here waits while the socket has data.
        return await asyncio.get_running_loop().sock_recv(self._socket, size)


class NodeResponse:
    """A node's response; `status`, `headers` and `length` are those of `ResponseParser`."""

    def __init__(
        self, head: bytes, reader: asyncio.StreamReader | _SocketReader, *, has_body: bool
    ) -> None:
        """Parse the head; the rest of the response follows in `reader`.

        Raises:
            UnavailableError: the head is malformed.
        """
        self._reader = reader
        self._parser = parser = ResponseParser(has_body=has_body)
        self._first = parser.parse_data(head)
        self.status, self.headers, self.length = parser.status, parser.headers, parser.length

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Yield the body.

        Raises:
            UnavailableError: it is malformed or incomplete.
        """
        if self._first:
            yield self._first
        while not self._parser.is_complete:
            if piece := self._parser.parse_data(await _read_piece(self._reader)):
                yield piece

    async def read(self, bytes_max: int | None = None) -> bytes:
        """Return the whole body; the default limit is `WHOLE_BYTES_MAX`.

        Raises:
            UnavailableError: it is malformed, incomplete or too large.
        """
        body, limit = bytearray(), WHOLE_BYTES_MAX if bytes_max is None else bytes_max
        async with contextlib.aclosing(self.pieces()) as pieces:
            async for piece in pieces:
                body += piece
                if len(body) > limit:
                    raise UnavailableError("the response from the node is too long")
        return bytes(body)


async def read_response(reader: asyncio.StreamReader) -> NodeResponse:
    """Read the head of a response. What follows stays in `reader`, so it may be another protocol.

    Raises:
        UnavailableError: the head is malformed or incomplete.
    """
    try:
        head = await reader.readuntil(HEAD_END)
    except (EOFError, asyncio.LimitOverrunError, ConnectionError) as error:
        raise UnavailableError(CONNECTION_LOST) from error
    return NodeResponse(head, reader, has_body=True)


async def _receive_response(own: socket.socket, *, has_body: bool) -> NodeResponse:
    reader, received = _SocketReader(own), b""
    while len(received) < HEAD_BYTES_MAX and (data := await _read_piece(reader)):
        received += data
        if HEAD_END in received:
            return NodeResponse(received, reader, has_body=has_body)
    raise UnavailableError(CONNECTION_LOST)


async def _read_piece(reader: asyncio.StreamReader | _SocketReader) -> bytes:
    try:
        return await reader.read(_PIECE_BYTES)
    except ConnectionError as error:
        raise UnavailableError(CONNECTION_LOST) from error


@contextlib.asynccontextmanager
async def send_request(
    connection: NodeConnection, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> AsyncIterator[NodeResponse]:
    """Send a request, and yield the response.

    Raises:
        UnavailableError: the node does not respond.
    """
    first = encode_request(method, target, headers, body)
    async with open_socket(connection, first, is_reused=True) as own:
        yield await _receive_response(own, has_body=method != "HEAD")


@contextlib.asynccontextmanager
async def send_upload(
    connection: NodeConnection, target: str, headers: Mapping[str, str], body: AsyncIterator[bytes]
) -> AsyncIterator[NodeResponse]:
    """Send a PUT request, and yield the response, which may come before the body's end.

    Raises:
        UnavailableError: the node does not respond.
    """
    encoder = RequestEncoder("PUT", target, headers, None)
    async with open_socket(connection, b"") as own:
        enlarge_buffer(own)  # The relay pauses after each small piece of a bulk transfer.
        sending = asyncio.create_task(_send_body(own, encoder, body))
        receiving = asyncio.create_task(_receive_response(own, has_body=True))
        try:
            await asyncio.wait([sending, receiving], return_when=asyncio.FIRST_COMPLETED)
            if not receiving.done():
                sending.result()  # This raises if the client's upload has failed.
            yield await receiving
        finally:
            await cancel_tasks([sending, receiving])


async def _send_body(
    own: socket.socket, encoder: RequestEncoder, body: AsyncIterator[bytes]
) -> None:
    loop = asyncio.get_running_loop()
    # A node that stops reading has a response that says why, or the receiver reports its loss.
    with contextlib.suppress(BrokenPipeError):
        await loop.sock_sendall(own, encoder.head)
        async for piece in body:
            await loop.sock_sendall(own, encoder.encode_data(piece))
            await asyncio.sleep(0)  # Nothing else here waits while the socket takes data.
        await loop.sock_sendall(own, encoder.encode_end())


@contextlib.asynccontextmanager
async def open_socket(
    connection: NodeConnection, first: bytes, *, is_reused: bool = False
) -> AsyncIterator[socket.socket]:
    """Send `first` to a node, and yield a non-blocking socket for all that follows.

    Leaving the block breaks the connection, so the node ends what the request has started. With
    `is_reused`, a block without an error first waits for the connection to become free.
    """
    own, relayed = create_socket_pair()
    with own, relayed:
        own.setblocking(False)
        relayed.setblocking(False)
        relaying = asyncio.create_task(_relay_socket(connection, relayed, first))
        try:
            yield own
            if is_reused:
                own.shutdown(socket.SHUT_RDWR)
                await asyncio.wait([relaying], timeout=_CLOSE_SECONDS_MAX)
        finally:
            await _stop_task(relaying)


async def _relay_socket(connection: NodeConnection, relayed: socket.socket, first: bytes) -> None:
    try:
        await connection.relay(relayed, first)
    except (SwarmError, OSError) as error:
        log.info("relay_failed", reason=reason_of(error))
    finally:
        # This tells the reader of the other end, which raises an error if it expects more.
        if relayed.fileno() >= 0:
            relayed.shutdown(socket.SHUT_RDWR)


async def _stop_task(task: asyncio.Task[None]) -> None:
    await cancel_tasks([task])
    if not task.cancelled():
        task.result()
