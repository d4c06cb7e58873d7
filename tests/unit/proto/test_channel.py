"""The message channel. The recorded bytes are those that version 0.2.0 sends and accepts."""

import asyncio
import socket

import msgspec
import pytest

from engine.build.link import Link, socket_pair
from proto.channel.messages import Failed, Text
from proto.channel.sockets import Channel
from proto.deployments import buildwire
from proto.deployments.buildwire import Frame, Kind
from proto.errors import InvalidError, RuntimeFailedError, UnavailableError
from worker.build.channel import HostChannel
from worker.build.messages import FindImage
from worker.replication.peers import Peer

TEXT = b'\0\0\0\x1b{"type":"Text","text":"ok"}'
FAILED = b'\0\0\0\x20{"type":"Failed","message":"no"}'
PROGRESS = b'\0\0\0\x3c{"type":"Progress","step":"","done_bytes":0,"total_bytes":0}'
PIECES = b"\1\0\0\0\3abc\1\0\0\0\0"
BUILD = b"\3\0\0\0\7\0\0\0\3abc\4\0\0\0\0\0\0\0\0"
CALL = (
    b"\0\0\0\x51\x82\xa6number\1\xa4call\x86\xa4type\xa9FindImage\xa5build\1\xa9reference\xa1a"
    b"\xa8platform\xa1b\xaaskip_local\xc2\xa7granted\xa0"
)
RESPONSE = b"\0\0\0\x13\x82\xa6number\1\xa6result\xc4\1\5"
DECODER = msgspec.json.Decoder(Text | Failed)


@pytest.fixture
def pair():
    """Provide our socket, and the other side's."""
    own, other = socket_pair()
    with own, other:
        yield own, other


@pytest.fixture
async def streams(pair):
    """Provide our socket as streams."""
    reader, writer = await asyncio.open_unix_connection(sock=pair[0].dup())
    yield reader, writer
    writer.close()
    await writer.wait_closed()


async def test_recorded_bytes_between_leader_and_node(pair):
    """A message may arrive in pieces, and what follows it stays in the socket."""
    own, other = pair
    channel = Channel(own, DECODER, "w1")
    await channel.send(Text("ok"))
    await channel.send(Failed("no"))
    assert other.recv(999) == TEXT + FAILED
    receiving = asyncio.create_task(channel.receive())
    for byte in TEXT:
        other.send(bytes([byte]))
        await asyncio.sleep(0)
    other.send(FAILED + b"raw")
    assert [await receiving, await channel.receive()] == [Text("ok"), Failed("no")]
    assert own.recv(999) == b"raw"


async def test_recorded_bytes_of_replication(pair, streams):
    """Progress is skipped, and a failure is raised."""
    peer = Peer(*streams)
    pair[1].send(b"\0" + TEXT + b"\0" + PROGRESS + PIECES + b"\0" + FAILED)
    await peer.send(await peer.receive(Text))
    await peer.send_stream(peer.receive_stream())
    assert pair[1].recv(999) == b"\0" + TEXT + PIECES
    assert peer.sent_bytes == 1 + len(TEXT + PIECES)
    with pytest.raises(RuntimeFailedError, match="no"):
        await peer.receive(Text)


async def test_recorded_bytes_of_a_build(pair, streams):
    """A frame that is cut is the connection's end."""
    link, frames = Link(*streams), [Frame(Kind.DATA, 7, b"abc"), Frame(Kind.END, 0, b"")]
    for frame in frames:
        await link.send(*frame)
    assert pair[1].recv(999) == BUILD == b"".join(buildwire.encode_frame(*f) for f in frames)
    pair[1].send(BUILD + BUILD[:10])
    pair[1].shutdown(socket.SHUT_WR)
    assert [await link.receive() for _ in range(3)] == [*frames, None]


async def test_recorded_bytes_of_a_builders_call(pair, streams):
    """After an upgrade of the package, a running daemon starts the newer builder."""
    channel = HostChannel(*streams)
    call = asyncio.create_task(channel.call(FindImage(build=1, reference="a", platform="b"), int))
    assert await asyncio.get_running_loop().sock_recv(pair[1], 999) == CALL
    pair[1].send(RESPONSE)
    pair[1].shutdown(socket.SHUT_WR)
    await channel.run()
    assert await call == 5


def test_frames_are_taken_from_a_buffer():
    """The client reads without asyncio."""
    received, frames = bytearray(), []
    for byte in BUILD:
        received.append(byte)
        frames += filter(None, [buildwire.FRAMING.take(received)])
    assert (frames, received) == ([([3, 7], b"abc"), ([4, 0], b"")], b"")
    with pytest.raises(InvalidError, match="build protocol exceeds"):
        buildwire.FRAMING.take(bytearray(b"\xff" * 9))


BROKEN = [
    (b"", "lost"),
    (TEXT[:2], "lost"),
    (TEXT[:-1], "lost"),
    (b"\xff" * 4, "too large"),
    (b"\0\0\0\0", "invalid"),
    (TEXT.replace(b"Text", b"Next"), "invalid"),
    (TEXT.replace(b"ok", b"\xff\xff"), "invalid"),
]


@pytest.mark.parametrize(("data", "reason"), BROKEN)
async def test_broken_message_on_a_socket(pair, data, reason):
    """Callers handle one kind of error."""
    pair[1].send(data)
    pair[1].shutdown(socket.SHUT_WR)
    with pytest.raises(UnavailableError, match=reason):
        await Channel(pair[0], DECODER, "w1").receive()


@pytest.mark.parametrize(("data", "reason"), BROKEN)
async def test_broken_message_in_a_stream(pair, streams, data, reason):
    """A stream that is cut never looks complete."""
    pair[1].send(b"\0" + data)
    pair[1].shutdown(socket.SHUT_WR)
    with pytest.raises(UnavailableError, match=reason):
        await anext(Peer(*streams).receive_stream())
