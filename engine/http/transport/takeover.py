"""Takes a connection over from aiohttp, for requests whose answer is a conversation.

A client may close its own direction when its input ends, and still wait for the rest of the
output. aiohttp would close such a connection. So the socket gets a second transport, which keeps it
open, while aiohttp's own is not read any more.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import select
import socket
import struct
import termios
from collections.abc import AsyncIterator
from typing import override

from aiohttp import web

from engine.http.transport.earlyinput import UpgradeFilter
from engine.http.transport.tlsbridge import bridged
from proto.system.backoff import grow_pause
from proto.system.machine import duplicate_socket

# Each look for whether a client has read the head comes after twice the time of the one before.
_LOOK_SECONDS_MIN, _LOOK_SECONDS_MAX = 0.0002, 0.5
_COUNT = struct.Struct("i")
_PART_SECONDS_MAX = 2.0
_PASSED_BYTES = 1 << 16


def keeping_early_input(data: bytes) -> bytes:
    """Change a whole request so that aiohttp keeps the input after it; see `earlyinput`."""
    return UpgradeFilter().filter_data(data)


class Conversation:
    """A connection in both directions.

    Attributes:
        input: what the client sends; it ends when the client has closed its own direction.
        output: writes to the client.
    """

    def __init__(
        self, own: socket.socket, input_: asyncio.StreamReader, output: asyncio.StreamWriter
    ) -> None:
        """Begin with a connected socket and its streams."""
        self._socket = own
        self.input = input_
        self.output = output
        self._has_begun = False

    async def begun(self) -> None:
        """Wait until the client has read the head of the answer; call this before the first output.

        docker-py forgets what it reads together with the head. Only a Unix socket tells what was
        read, so other clients are not waited for.
        """
        pause = _LOOK_SECONDS_MIN
        while not self._has_begun:
            self._has_begun = pause >= _LOOK_SECONDS_MAX or self._has_read_all()
            if not self._has_begun:
                await asyncio.sleep(pause)
                pause = grow_pause(pause, _LOOK_SECONDS_MIN, _LOOK_SECONDS_MAX)

    def _has_read_all(self) -> bool:
        if self._socket.fileno() < 0 or self._socket.family != socket.AF_UNIX:
            return True
        unread = fcntl.ioctl(self._socket, termios.TIOCOUTQ, bytes(_COUNT.size))
        return _COUNT.unpack(unread) == (0,)

    @property
    def is_over(self) -> bool:
        """Whether the client has closed the connection, and not only its own direction."""
        if self._socket.fileno() < 0:
            return True  # A write has failed, so asyncio has closed the socket.
        poll = select.poll()
        poll.register(self._socket, 0)
        return any(event & (select.POLLHUP | select.POLLERR) for _, event in poll.poll(0))


class Answered(web.StreamResponse):
    """Tells aiohttp that a request was answered by a conversation."""

    @override
    async def prepare(self, request: web.BaseRequest) -> None:
        """Send nothing: the head was sent."""

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        """Send nothing: the connection is closed."""


class _Rest:
    """Gets what aiohttp has read beyond the request."""

    def __init__(self) -> None:
        self.data = b""

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        """Keep it."""
        self.data += bytes(data)
        return False, b""

    def feed_eof(self) -> None:
        """Do nothing: the socket tells of its end again."""


@contextlib.asynccontextmanager
async def detached(request: web.Request) -> AsyncIterator[tuple[socket.socket, bytes]]:
    """Yield the socket of a request's connection, and what aiohttp has read beyond the request.

    The body must have been read. Whoever gets the socket answers the request on it and closes it.
    Then the connection is closed.
    """
    transport = request.transport
    if transport is None:
        raise ConnectionResetError
    assert isinstance(transport, asyncio.Transport)
    rest = _Rest()
    request.protocol.set_parser(rest)  # type: ignore[arg-type]  # it only feeds data
    transport.pause_reading()
    if transport.get_extra_info("ssl_object") is not None:
        async with bridged(transport) as plain:
            yield plain, rest.data
        return
    original = transport.get_extra_info("socket")
    own = duplicate_socket(original)
    own.setblocking(False)
    try:
        yield own, rest.data
    finally:
        transport.close()


@contextlib.asynccontextmanager
async def taken_over(request: web.Request, content_type: str) -> AsyncIterator[Conversation]:
    """Answer a request with a conversation; the body must have been read."""
    async with detached(request) as (own, rest):
        try:
            reader, writer = await asyncio.open_unix_connection(sock=own)
        except BaseException:  # The client has gone already.
            own.close()
            raise
        if rest:
            reader.feed_data(rest)
        if "Upgrade" in request.headers:
            head = "101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp"
        else:
            head = "200 OK"
        try:
            writer.write(f"HTTP/1.1 {head}\r\nContent-Type: {content_type}\r\n\r\n".encode())
            yield Conversation(own, reader, writer)
        finally:
            try:
                with contextlib.suppress(OSError, TimeoutError):
                    await _part(reader, writer)
            finally:
                writer.close()


async def _part(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Tell the client that this was all, and pass over what it still sends until it hangs up.

    A Unix socket that is closed with unread input gives the client an error in place of the end, as
    in `yes | docker run -i X head -n 1`.
    """
    await writer.drain()
    writer.write_eof()
    async with asyncio.timeout(_PART_SECONDS_MAX):
        while await reader.read(_PASSED_BYTES):
            pass
