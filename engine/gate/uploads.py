"""Reads the bodies of uploads, which may have any size.

A body usually comes through aiohttp (`upload_of`). That of `docker cp` on the node's Unix socket is
read from the socket by the thread that unpacks it, if aiohttp has got nothing of
it. The docker client opens a connection for its upload, as it was told to close the one before
(`routes.containers.contents.path_status`). So an upload is recognised at the beginning of a
connection, where nothing else can look like one. If nobody wants to read it directly, aiohttp gets
its body, too.
"""

from __future__ import annotations

import asyncio
import re
import select
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import cache, partial
from typing import override

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from aiohttp.web_protocol import RequestHandler

from engine.gate.route import Route
from engine.http.transport.chunks import ChunkedBody
from engine.http.transport.handedon import HandedOn
from proto.errors import InvalidError
from proto.system.machine import duplicate_socket
from proto.system.waiting import closing
from worker.images.work import Reader, StoppedError, StreamReader

# How long a client that sends a file may pause, for example as it reads from a slow disk.
UPLOAD_PAUSE_SECONDS_MAX = 300.0
UPLOAD_PIECE_BYTES = 256 * 1024

_POLL_SECONDS = 0.5
_HEAD_END = b"\r\n\r\n"
_CHUNKED = rb"\?[^ ]* HTTP/1\.1\r\n(?:.*\r\n)?transfer-encoding: *chunked(?:\r\n|$)"


def _head_pattern(routes: Iterable[Route]) -> re.Pattern[bytes]:
    """Return what matches the head of a chunked request for a route with a direct body."""
    starts = [
        f"{route.method} (?:/v[0-9.]+)?"
        + "[^ ?]+".join(map(re.escape, re.split(r"\{\w+\}", route.pattern)))
        for route in routes
        if route.body.is_direct
    ]
    either = "|".join(starts) or "(?!)"
    return re.compile(f"(?:{either})".encode() + _CHUNKED, re.IGNORECASE | re.DOTALL)


async def upload_of(request: web.Request) -> AsyncIterator[bytes]:
    """Yield the request's body.

    Raises:
        InvalidError: the client has paused for too long.
    """
    request.app[UPLOADS].give_back(request)
    while True:
        try:
            async with asyncio.timeout(UPLOAD_PAUSE_SECONDS_MAX):
                piece = await request.content.read(UPLOAD_PIECE_BYTES)
        except TimeoutError:
            raise _paused() from None
        if not piece:
            return
        yield piece


def _paused() -> InvalidError:
    return InvalidError(f"the upload stalled for more than {UPLOAD_PAUSE_SECONDS_MAX:.0f} s")


@asynccontextmanager
async def upload_reader(
    request: web.Request,
) -> AsyncIterator[Callable[[threading.Event], Reader]]:
    """Provide what makes the reader of a request's body for a thread, which an event ends."""
    body = request.app[UPLOADS].body_of(request)
    if body is None:
        loop = asyncio.get_running_loop()
        async with closing(upload_of(request)) as stream:
            yield lambda stop: StreamReader(stream, loop, stop)
    else:
        try:
            yield body.reader
        finally:
            body.close()


class DirectBody:
    """The body of an upload, of which aiohttp knows only that there is one."""

    def __init__(
        self, protocol: asyncio.Protocol, transport: asyncio.Transport, received: bytes
    ) -> None:
        """Keep what has come together with the head; the rest waits in the socket."""
        self._protocol = protocol
        self._transport = transport
        self._received = received
        self._chunks = ChunkedBody()
        self._socket: socket.socket | None = None

    def reader(self, stop: threading.Event) -> DirectReader:
        """Return the reader for a thread; this may be called once."""
        received, self._received = self._received, b""
        self._socket = duplicate_socket(self._transport.get_extra_info("socket"))
        # This is true of the event loop's descriptor, too, which must not wait.
        self._socket.setblocking(False)
        return DirectReader(self._socket, self._chunks, received, stop)

    def close(self) -> None:
        """End the reading; `give_back` has to follow."""
        if self._socket is not None:
            self._socket.close()

    def give_back(self) -> None:
        """Let aiohttp have what nobody has read."""
        if not self._transport.is_closing():
            self._protocol.data_received(self._chunks.for_another() + self._received)
            self._transport.resume_reading()


class DirectReader:
    """Reads a body in a thread; see `worker.images.work.Reader`."""

    def __init__(
        self, own: socket.socket, chunks: ChunkedBody, received: bytes, stop: threading.Event
    ) -> None:
        """Begin with what has come already."""
        self._stop = stop
        self._socket = own
        self._chunks = chunks
        self._data = b"".join(chunks.take(received))

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end.

        Raises:
            InvalidError: the client has paused for too long, or sends no chunks.
            StoppedError: nobody wants the upload any more.
        """
        while not self._data:
            if self._chunks.is_over:
                return b""
            if not (received := self._receive()):
                raise ConnectionResetError
            self._data = b"".join(self._chunks.take(received))
        data, self._data = self._data[:size], self._data[size:]
        return data

    def _receive(self) -> bytes:
        waited = 0.0
        while not self._stop.is_set():
            try:
                return self._socket.recv(UPLOAD_PIECE_BYTES)
            except BlockingIOError:
                poll = select.poll()
                poll.register(self._socket, select.POLLIN)
                waited += 0 if poll.poll(_POLL_SECONDS * 1000) else _POLL_SECONDS
            if waited >= UPLOAD_PAUSE_SECONDS_MAX:
                raise _paused()
        raise StoppedError


class DirectUploads:
    """The uploads to one listener whose bodies aiohttp has not got."""

    def __init__(self, routes: Iterable[Route] = ()) -> None:
        """Begin without uploads; `routes` say which requests have a direct body.

        They are read at the first PUT request.
        """
        self._load_head = cache(partial(_head_pattern, routes))
        self._kept: dict[RequestHandler, DirectBody] = {}

    def watched(self, protocol: RequestHandler) -> asyncio.Protocol:
        """Return the protocol of a new connection, which wraps aiohttp's own."""
        return _FirstData(protocol, self._kept, self._is_direct)

    def _is_direct(self, head: bytes) -> bool:
        return head.startswith(b"PUT ") and self._load_head().match(head) is not None

    def body_of(self, request: web.Request) -> DirectBody | None:
        """Return a request's body if it can be read directly."""
        return self._kept.get(request.protocol)

    def give_back(self, request: web.Request) -> None:
        """Let aiohttp read a request's body, or what is left of it."""
        body = self._kept.pop(request.protocol, None)
        if body is not None:
            body.give_back()

    def middleware(self) -> Middleware:
        """Return the middleware that gives back what no handler has read."""

        @web.middleware
        async def given_back(request: web.Request, handler: Handler) -> web.StreamResponse:
            try:
                return await handler(request)
            finally:
                self.give_back(request)

        return given_back


UPLOADS: web.AppKey[DirectUploads] = web.AppKey("uploads", DirectUploads)


class _FirstData(HandedOn):
    """Looks for an upload in the first data of a connection."""

    def __init__(
        self,
        protocol: RequestHandler,
        kept: dict[RequestHandler, DirectBody],
        is_direct: Callable[[bytes], bool],
    ) -> None:
        super().__init__(protocol)
        self._is_direct = is_direct
        self._has_data = False
        self._kept = kept
        self._transport: asyncio.Transport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        super().connection_made(transport)

    @override
    def data_received(self, data: bytes) -> None:
        if not self._has_data:
            self._has_data = True
            head, end, rest = data.partition(_HEAD_END)
            if end and self._is_direct(head):
                assert self._transport is not None
                self._transport.pause_reading()
                self._kept[self.handler] = DirectBody(self, self._transport, rest)
                data = head + end
        super().data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.handler.connection_lost(exc)
