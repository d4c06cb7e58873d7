"""Moves large bodies between a client's socket and a thread, past aiohttp and the event loop.

`docker cp` sends and gets archives of any size, and the way through the event loop takes ten times
as much of the processor as the socket itself. aiohttp still reads and writes the heads, and the end
of an answer. This is for clients on the node's Unix socket; with TLS there is no other way.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import select
import socket
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.http import HttpVersion11

from proto.system.machine import duplicate_socket
from worker.files.packing import ArchivedFile, ArchivePiece
from worker.images.work import StoppedError

READING_PAUSE_SECONDS_MAX = 120.0
"""How long a client may read nothing. The container may be waiting for the end of this."""

_LOOK_SECONDS = 0.5
_EMPTY_SECONDS = 0.001
_RECEIVED_BYTES_MAX = 1 << 18
_END = b"\r\n"


class DirectSocket:
    """A client's socket, which a thread uses until `stop` is set; then it raises `StoppedError`."""

    def __init__(
        self,
        transport: asyncio.BaseTransport,
        stop: threading.Event,
        *,
        reading_pause_seconds_max: float = math.inf,
    ) -> None:
        """Take the socket of a connection, which the event loop does not use meanwhile.

        Args:
            transport: the connection.
            stop: ends the use.
            reading_pause_seconds_max: how long the client may read nothing.
        """
        original = transport.get_extra_info("socket")
        self._own = duplicate_socket(original)
        # This is true of the event loop's descriptor, too, which must not wait.
        self._own.setblocking(False)
        self._stop = stop
        self._reading_pause_seconds_max = reading_pause_seconds_max

    def close(self) -> None:
        """Give the socket back; the connection stays."""
        self._own.close()

    def receive(self, seconds_max: float) -> bytes:
        """Return what has come, b"" at the end.

        Raises:
            TimeoutError: nothing comes for so long.
        """
        while True:
            self._check()
            try:
                return self._own.recv(_RECEIVED_BYTES_MAX)
            except BlockingIOError:
                if not self._is_ready(select.POLLIN, seconds_max):
                    raise TimeoutError from None

    def send(self, *parts: bytes | memoryview) -> None:
        """Send some parts, one after the other."""
        left = [memoryview(part) for part in parts if part]
        while left:
            self._check()
            try:
                sent = self._own.sendmsg(left)
            except BlockingIOError:
                self._wait_for_reader()
                continue
            while left and sent >= len(left[0]):
                sent -= len(left.pop(0))
            if sent:
                left[0] = left[0][sent:]

    def send_file(self, file: ArchivedFile) -> None:
        """Send exactly as much of a file as it counts for."""
        offset = 0
        while offset < file.size:
            self._check()
            try:
                sent = os.sendfile(self._own.fileno(), file.descriptor, offset, file.size - offset)
            except BlockingIOError:
                self._wait_for_reader()
                continue
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                sent = 0  # A few file systems cannot do this.
            if not sent:
                break
            offset += sent
        for data in file.chunks(offset):
            self.send(data)

    def _check(self) -> None:
        if self._stop.is_set():
            raise StoppedError

    def _wait_for_reader(self) -> None:
        if not self._is_ready(select.POLLOUT, self._reading_pause_seconds_max):
            raise StoppedError

    def _is_ready(self, event: int, seconds: float) -> bool:
        """Wait until the socket is ready, or for some seconds."""
        poll = select.poll()
        poll.register(self._own, event)
        waited = 0.0
        while waited < seconds:
            if poll.poll(_LOOK_SECONDS * 1000):
                return True
            self._check()
            waited += _LOOK_SECONDS
        return False


async def all_sent(transport: asyncio.WriteTransport) -> None:
    """Wait until the event loop has sent everything, so that a thread can go on."""
    while transport.get_write_buffer_size():  # noqa: ASYNC110 -- nobody tells
        await asyncio.sleep(_EMPTY_SECONDS)


class DirectAnswer:
    """Sends an archive as chunks; see `worker.standalone.files.ArchiveSink`."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        """Begin after the head of an answer."""
        self._stop = threading.Event()
        self._socket = DirectSocket(
            transport, self._stop, reading_pause_seconds_max=READING_PAUSE_SECONDS_MAX
        )

    def write(self, piece: ArchivePiece) -> None:
        """Send a piece, in a thread."""
        if isinstance(piece, ArchivedFile):
            self._socket.send(b"%x\r\n" % piece.size)
            self._socket.send_file(piece)
            self._socket.send(_END)
        else:
            self._socket.send(b"%x\r\n" % len(piece), piece, _END)

    def stop(self) -> None:
        """Let `write` end."""
        self._stop.set()

    def close(self) -> None:
        """Give the socket back."""
        self._socket.close()


@asynccontextmanager
async def direct_answer(
    request: web.Request, response: web.StreamResponse
) -> AsyncIterator[DirectAnswer | None]:
    """Send the head of an answer, and yield what its body can be written to; None if nothing can.

    After an error in the middle of the body the connection is closed, which tells the client.
    """
    transport = request.transport
    if transport is None:
        raise ConnectionResetError
    own = transport.get_extra_info("socket")
    if own is None or own.family != socket.AF_UNIX or request.version < HttpVersion11:
        yield None
        return
    writer = await response.prepare(request)
    assert writer is not None
    writer.send_headers()
    await all_sent(transport)
    answer = DirectAnswer(transport)
    try:
        yield answer
    except BaseException:
        transport.abort()
        raise
    finally:
        answer.close()
