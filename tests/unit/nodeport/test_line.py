"""One connection over a stream between a manager and a node."""

import asyncio
import random
import socket

import pytest

from nodeport.relay import line
from proto.errors import UnavailableError
from proto.v1 import relay_pb2 as pb


class Stream:
    """A stream whose other side sends only what the test says."""

    def __init__(self):
        self.sent = []
        self.has_sent = asyncio.Event()
        self.pieces = asyncio.Queue()

    async def read(self):
        """Return what the test has put in."""
        return await self.pieces.get()

    async def write(self, piece):
        """Keep a piece."""
        self.sent.append(piece)
        self.has_sent.set()


@pytest.mark.parametrize("closes", [True, False])
async def test_a_connection_ends_whether_the_other_side_closes_it_or_not(monkeypatch, closes):
    """A manager keeps nothing of a client that has left."""
    monkeypatch.setattr(line, "CLOSE_SECONDS_MAX", 30.0 if closes else 0.1)
    stream = Stream()
    client, own = socket.socketpair()
    own.setblocking(False)
    with own:
        carrying = asyncio.create_task(line.carry(stream, own, b"hello"))
        client.sendall(b"bye")
        await stream.has_sent.wait()
        assert client.recv(100) == b"hello"
        client.close()
        if closes:
            stream.pieces.put_nowait(pb.RelayPiece(is_closed=True))
            await carrying
        else:
            with pytest.raises(UnavailableError, match="peer did not close"):
                await carrying
    assert b"".join(piece.data for piece in stream.sent) == b"bye"
    assert stream.sent[-1].is_closed


async def test_client_can_be_told_that_the_stream_broke():
    """Its socket is still open for the error that names the node."""
    stream = Stream()
    client, own = socket.socketpair()
    own.setblocking(False)
    with client, own:
        stream.pieces.put_nowait(None)
        with pytest.raises(UnavailableError, match="lost the connection"):
            await line.carry(stream, own)
        own.sendall(b"503")
        assert client.recv(100) == b"503"


class Counting(Stream):
    """A stream that tells how many bytes of data it was given."""

    @property
    def bytes_sent(self):
        """The sum of all pieces."""
        return sum(len(piece.data) for piece in self.sent)

    async def until(self, count):
        """Wait until at least so many bytes were sent."""
        while self.bytes_sent < count:
            self.has_sent.clear()
            await self.has_sent.wait()


async def test_a_slow_reader_lets_only_so_much_be_under_way():
    """The rest follows when something was taken, also if the writer has closed meanwhile."""
    stream, limit, size = Counting(), 3 * line.PIECE_BYTES, 5 * line.PIECE_BYTES
    client, own = socket.socketpair()
    own.setblocking(False)
    client.setblocking(False)
    with own:
        stream.pieces.put_nowait(pb.RelayPiece(ahead_bytes_max=limit))
        carrying = asyncio.create_task(line.carry(stream, own))
        await stream.has_sent.wait()
        await asyncio.get_running_loop().sock_sendall(client, bytes(size))
        client.close()
        await stream.until(limit)
        first = stream.bytes_sent
        assert first < limit + line.PIECE_BYTES
        stream.pieces.put_nowait(pb.RelayPiece(taken_bytes=first))
        await stream.until(size)
        stream.pieces.put_nowait(pb.RelayPiece(is_closed=True))
        await carrying
    assert stream.bytes_sent == size
    assert stream.sent[-1].is_closed


async def test_what_was_taken_is_told_to_those_who_count():
    """Others may not read at the moment, and would hold this side up."""
    for counts in (True, False):
        stream = Counting()
        client, own = socket.socketpair()
        own.setblocking(False)
        client.setblocking(False)
        with own, client:
            limit = line.AHEAD_BYTES_MAX if counts else 0
            stream.pieces.put_nowait(pb.RelayPiece(ahead_bytes_max=limit))
            for _ in range(8):
                stream.pieces.put_nowait(pb.RelayPiece(data=bytes(line.PIECE_BYTES)))
            stream.pieces.put_nowait(pb.RelayPiece(is_last=True))
            carrying = asyncio.create_task(line.carry(stream, own))
            while await asyncio.get_running_loop().sock_recv(client, 1 << 20):
                pass
            stream.pieces.put_nowait(pb.RelayPiece(is_closed=True))
            await carrying
        taken = sum(piece.taken_bytes for piece in stream.sent)
        assert taken == (8 * line.PIECE_BYTES if counts else 0)
        assert stream.sent[0].ahead_bytes_max == line.AHEAD_BYTES_MAX


@pytest.mark.parametrize("is_fast", [True, False])
async def test_only_a_fast_transfer_gets_a_higher_limit_and_larger_pieces(monkeypatch, is_fast):
    """The data arrives unchanged either way, also tiny pieces that were joined."""
    monkeypatch.setattr(line, "BULK_BYTES_PER_SECOND_MIN", 0 if is_fast else 1e18)
    loop, stream, rng = asyncio.get_running_loop(), Counting(), random.Random(1)
    pieces = [rng.randbytes(size) for size in (1, 2, 4000, 300_000) * 32]
    client, own = socket.socketpair()
    own.setblocking(False)
    client.setblocking(False)
    with own, client:
        for data in pieces:
            stream.pieces.put_nowait(pb.RelayPiece(data=data))
        stream.pieces.put_nowait(pb.RelayPiece(is_last=True))
        carrying = asyncio.create_task(line.carry(stream, own, ahead_bytes_max=1 << 19))
        received = bytearray()
        while data := await loop.sock_recv(client, 1 << 20):
            received += data
        for size in (1, 100_000):  # The first is taken by a read that had begun before.
            sent = stream.bytes_sent
            client.sendall(bytes(size))
            await stream.until(sent + size)
        stream.pieces.put_nowait(pb.RelayPiece(is_closed=True))
        await carrying
    assert received == b"".join(pieces)
    limit = max(piece.ahead_bytes_max for piece in stream.sent)
    assert limit == (line.BULK_AHEAD_BYTES_MAX if is_fast else line.AHEAD_BYTES_MAX)
    assert max(len(piece.data) for piece in stream.sent) == (
        100_000 if is_fast else line.PIECE_BYTES
    )
