"""Carries connections over a stream of gRPC, one after the other.

Both ends do the same: each copies between the stream and a socket. The socket is closed, or only
for writing, just as it would be without a network between them. Whoever reads slowly makes the
writer wait: both sides tell how much was taken, and stop when too much is under way. gRPC's own
limit is as high as the managers' log needs it, and a few hundred slow readers would cost a manager
gigabytes.

So the stream is always read, even while the socket takes nothing: behind the data may be the
message that this side may send more. A program that writes as much as it reads, like cat, would
otherwise stand still.

A message of gRPC costs as much as copying hundreds of kilobytes. So a side that takes data fast
raises its limit, and both then send fewer and larger pieces.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
from collections import deque
from typing import Protocol

from nodeport.relay.api import BULK_PIECE_BYTES, enlarge_buffer
from proto.errors import UnavailableError
from proto.v1 import relay_pb2 as pb

PIECE_BYTES = 64 * 1024
AHEAD_BYTES_MAX = 512 * 1024
"""How much of one connection may be under way, or wait for a slow reader. With a round trip of
10 ms this allows 50 MiB/s."""

BULK_AHEAD_BYTES_MAX = 2 * 1024 * 1024
"""The limit for a bulk transfer. On a slow link so much would delay the channel's pings."""
BULK_BYTES_PER_SECOND_MIN = 2 * 1024 * 1024
BULK_SURPLUS_BYTES = 8 * 1024 * 1024
"""A connection is a bulk transfer while its reader is so far ahead of that rate."""
GATHER_SECONDS = 0.002
"""The pause after a small piece of a bulk transfer, in which the next one fills."""

KEPT_BYTES_MAX = 4 * 1024 * 1024
"""How much is read from a side that does not count, while the socket takes nothing."""

LOOK_SECONDS = 1.0
"""How often to look whether a socket is closed that has ended its own direction before: the kernel
does not tell."""

CLOSE_SECONDS_MAX = 30.0
"""How long the other side may take to close a connection that this side has closed."""

_JOINED_BYTES_MAX = 4096


class PieceStream(Protocol):
    """The part of a call that its two ends have in common."""

    async def read(self) -> object:
        """Return the next piece, or something else at the end of the stream."""

    async def write(self, message: pb.RelayPiece, /) -> None:
        """Send a piece; this waits while the other end does not read."""


def is_closed(own: socket.socket) -> bool:
    """Tell whether the other side has closed a connected socket, and not only for writing."""
    poll = select.poll()
    poll.register(own, 0)
    return any(event & (select.POLLHUP | select.POLLERR) for _, event in poll.poll(0))


class _Line:
    """One connection on the stream: orders what is sent, and counts what was taken."""

    def __init__(self, stream: PieceStream, begun: bytes, ahead_bytes_max: int) -> None:
        self._arrived = deque([begun] if begun else ())  # An empty piece is the end.
        self._has_arrived = asyncio.Event()
        self._own_bytes_max = AHEAD_BYTES_MAX
        self._surplus_bytes = 0.0
        self._told_at = asyncio.get_running_loop().time()
        self._stream = stream
        self._writing = asyncio.Lock()
        self._is_closed = False
        self._ahead_bytes = 0
        self._ahead_bytes_max = ahead_bytes_max  # With 0 the other side does not count.
        self._taken_bytes = 0
        self._kept_bytes = len(begun)
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._is_read_on = asyncio.Event()
        self._is_read_on.set()

    @property
    def is_bulk(self) -> bool:
        """Whether either side has raised its limit."""
        return max(self._own_bytes_max, self._ahead_bytes_max) >= BULK_AHEAD_BYTES_MAX

    async def take(self) -> bytes:
        """Return the next data for the socket; nothing at the end."""
        while not self._arrived:
            self._has_arrived.clear()
            await self._has_arrived.wait()
        return self._arrived.popleft()

    def _keep(self, data: bytes) -> None:
        if data and self._arrived and len(self._arrived[-1]) + len(data) <= _JOINED_BYTES_MAX:
            self._arrived[-1] += data  # Millions of tiny pieces would take far more memory.
        else:
            self._arrived.append(data)
        self._kept_bytes += len(data)
        self._has_arrived.set()
        self._set_room()

    async def write(self, piece: pb.RelayPiece, data_bytes: int = 0) -> None:
        """Send a piece. The caller gives the size of its data, since reading that copies it."""
        async with self._writing:
            self._is_closed = piece.is_closed
            self._ahead_bytes += data_bytes
            self._set_room()
            await self._stream.write(piece)

    async def until_closed(self) -> None:
        """Read what comes for the socket, until the other side has closed the connection.

        Raises:
            UnavailableError: the stream has ended.
        """
        is_last = False
        try:
            while True:
                piece = await self._read()
                if not is_last and (data := piece.data):
                    self._keep(data)
                if piece.is_last and not is_last:
                    is_last = True
                    self._keep(b"")
                if piece.is_closed:
                    return
                await self._is_read_on.wait()
        finally:
            self._keep(b"")

    async def _read(self) -> pb.RelayPiece:
        """Return the next piece; note what it says of earlier ones.

        Raises:
            UnavailableError: the stream has ended.
        """
        piece = await self._stream.read()
        if not isinstance(piece, pb.RelayPiece):
            raise UnavailableError("lost the connection between manager and node")
        self._ahead_bytes_max = piece.ahead_bytes_max or self._ahead_bytes_max
        if piece.is_closed:
            self._ahead_bytes_max = 0  # Nothing more is taken, and nobody has to wait for that.
        # What a manager sends before this begins is counted by the node alone.
        self._ahead_bytes = max(0, self._ahead_bytes - piece.taken_bytes)
        self._set_room()
        return piece

    async def note_taken(self, count: int) -> None:
        """Tell the other side, from time to time, how much of its data was taken."""
        self._taken_bytes += count
        self._kept_bytes -= count
        self._set_room()
        # One that does not count may not read now either, and would hold this side up.
        if not self._ahead_bytes_max or self._taken_bytes < self._own_bytes_max // 4:
            return
        async with self._writing:
            if not self._is_closed:
                taken, self._taken_bytes = self._taken_bytes, 0
                self._adapt_limit(taken, asyncio.get_running_loop().time())
                await self._stream.write(
                    pb.RelayPiece(taken_bytes=taken, ahead_bytes_max=self._own_bytes_max)
                )

    def _adapt_limit(self, taken: int, now: float) -> None:
        surplus = self._surplus_bytes - (now - self._told_at) * BULK_BYTES_PER_SECOND_MIN
        self._surplus_bytes = min(max(surplus + taken, 0.0), 2 * BULK_SURPLUS_BYTES)
        self._told_at = now
        is_fast = self._surplus_bytes >= BULK_SURPLUS_BYTES
        self._own_bytes_max = BULK_AHEAD_BYTES_MAX if is_fast else AHEAD_BYTES_MAX

    async def until_room(self) -> None:
        """Wait until more may be sent."""
        await self._has_room.wait()

    def _set_room(self) -> None:
        if self._ahead_bytes_max and self._ahead_bytes >= self._ahead_bytes_max:
            self._has_room.clear()
        else:
            self._has_room.set()
        if self._kept_bytes >= KEPT_BYTES_MAX:
            self._is_read_on.clear()
        else:
            self._is_read_on.set()


async def carry(
    stream: PieceStream,
    own: socket.socket,
    begun: bytes = b"",
    *,
    ahead_bytes_max: int = 0,
    has_told: bool = False,
) -> None:
    """Carry one connection until both sides have closed it.

    If this is cancelled or fails, the stream cannot be used any more.

    Args:
        stream: the stream.
        own: a connected socket, which does not block. The caller closes it.
        begun: what has come for the socket already.
        ahead_bytes_max: the limit of the other side, if it has told it already.
        has_told: whether this side has told its own limit already.

    Raises:
        UnavailableError: the stream has ended, or the other side does not close the connection
            after this one has.
        grpc.RpcError, grpc.aio.BaseError: the stream broke.
    """
    line, over = _Line(stream, begun, ahead_bytes_max), asyncio.Event()
    sending = asyncio.create_task(_send(line, own, over, has_told=has_told))
    receiving = asyncio.create_task(_receive(line, own))
    try:
        await asyncio.wait({sending, receiving}, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait({receiving}, timeout=CLOSE_SECONDS_MAX)
        if not receiving.done():
            raise UnavailableError("the peer did not close the connection")
        receiving.result()
        over.set()
        await sending
    finally:
        sending.cancel()
        receiving.cancel()
        await asyncio.gather(sending, receiving, return_exceptions=True)


async def _send(line: _Line, own: socket.socket, over: asyncio.Event, *, has_told: bool) -> None:
    """Send what the socket brings, and then that it is closed."""
    loop = asyncio.get_running_loop()
    if not has_told:
        await line.write(pb.RelayPiece(ahead_bytes_max=AHEAD_BYTES_MAX))
    with contextlib.suppress(ConnectionError):
        while data := await loop.sock_recv(own, BULK_PIECE_BYTES if line.is_bulk else PIECE_BYTES):
            await line.write(pb.RelayPiece(data=data), len(data))
            if line.is_bulk and len(data) < BULK_PIECE_BYTES // 2:
                await asyncio.sleep(GATHER_SECONDS)
            await line.until_room()
    if not is_closed(own):
        await line.write(pb.RelayPiece(is_last=True))
    while not (over.is_set() or is_closed(own)):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_SECONDS):
                await over.wait()
    await line.write(pb.RelayPiece(is_closed=True))


async def _receive(line: _Line, own: socket.socket) -> None:
    """Write to the socket until the other side has closed the connection; then close it here.

    What comes after the socket was closed is taken all the same: the other side may not know yet.
    """
    loop, is_open = asyncio.get_running_loop(), True
    reading = asyncio.create_task(line.until_closed())
    try:
        while data := await line.take():
            if is_open:
                try:
                    if len(data) > PIECE_BYTES:
                        enlarge_buffer(own)
                    await loop.sock_sendall(own, data)
                except OSError:
                    is_open = False
            await line.note_taken(len(data))
        if reading.done():
            reading.result()  # If the stream broke, the caller may still tell the socket why.
        with contextlib.suppress(OSError):
            own.shutdown(socket.SHUT_WR)
        await reading
        with contextlib.suppress(OSError):
            own.shutdown(socket.SHUT_RDWR)
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)
