"""The gRPC stream on which a manager passes the sessions that it hosts to the leader."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec
from grpc import aio

from nodeport.access.validation import decoded
from nodeport.channel import ChannelLimits, open_channel
from nodeport.errors import error_of, error_of_call
from nodeport.served import HostLink
from nodeport.streams import is_admitted, write
from pki.identity import Credentials
from proto.errors import SwarmError, UnavailableError
from proto.ids import ClusterID
from proto.sessions.hosting import FromHost, FromLeader
from proto.sessions.managers import ManagerPeer
from proto.system.waiting import timeout_without_pauses, until_first
from proto.v1 import dispatcher_pb2 as pb
from proto.v1 import dispatcher_pb2_grpc
from raft.limits import MANAGER_PAUSE_SECONDS

CONNECT_SECONDS_MAX = 2.0
SILENCE_SECONDS_MAX = 3.0
"""The leader ends an uplink on which not even a ping has arrived for so long."""
CHUNK_BYTES = 64 * 1024
"""A batch is sent in pieces of this size, so that no report of a node can exceed gRPC's limit."""

_encoder = msgspec.msgpack.Encoder()
_from_host = msgspec.msgpack.Decoder(list[FromHost])
_from_leader = msgspec.msgpack.Decoder(list[FromLeader])


def _pieces(messages: Iterable[FromHost | FromLeader]) -> Iterator[pb.UplinkPiece]:
    data = _encoder.encode(messages)
    for start in range(0, len(data), CHUNK_BYTES):
        end = start + CHUNK_BYTES
        yield pb.UplinkPiece(data=data[start:end], is_last=end >= len(data))


async def serve_uplink(
    link: HostLink,
    context: aio.ServicerContext[Any, Any],
    extra_seconds: Callable[[], float] = float,
) -> None:
    """Carry the batches of one uplink on the leader; it may be silent `extra_seconds` longer.

    Raises:
        SwarmError: why the uplink has ended.
    """

    async def read_all() -> None:
        parts: list[bytes] = []
        while True:
            try:
                async with timeout_without_pauses(SILENCE_SECONDS_MAX + extra_seconds()):
                    piece = await context.read()
            except TimeoutError:
                raise UnavailableError("the host has been silent for too long") from None
            if not isinstance(piece, pb.UplinkPiece):
                return
            parts.append(piece.data)
            if piece.is_last:
                batch = decoded(_from_host, b"".join(parts), "a batch")
                await link.send(batch)
                parts.clear()

    async def write_all() -> None:
        while True:
            for piece in _pieces(await link.receive()):
                await write(context, piece)

    await until_first(read_all(), write_all())


class UplinkClient:
    """A host's end of the stream."""

    def __init__(self, call: aio.StreamStreamCall[pb.UplinkPiece, pb.UplinkPiece]) -> None:
        """Use a call that the leader has admitted."""
        self._call = call

    async def send(self, messages: Sequence[FromHost]) -> None:
        """Send a batch.

        Raises:
            SwarmError: the uplink has ended.
        """
        try:
            for piece in _pieces(messages):
                await self._call.write(piece)
        except aio.AioRpcError as error:
            raise error_of_call(error) from error
        except asyncio.InvalidStateError:
            raise await self.reason() from None

    async def receive(self) -> Sequence[FromLeader]:
        """Wait for a batch; raises as `send`."""
        parts: list[bytes] = []
        while True:
            try:
                piece = await self._call.read()
            except aio.AioRpcError as error:
                raise error_of_call(error) from error
            if not isinstance(piece, pb.UplinkPiece):
                raise await self.reason()
            parts.append(piece.data)
            if piece.is_last:
                return decoded(_from_leader, b"".join(parts), "a batch")

    async def reason(self) -> SwarmError:
        """Return the error with which the call has ended."""
        call = self._call
        return error_of(await call.code(), await call.details(), await call.trailing_metadata())


@contextlib.asynccontextmanager
async def open_uplink(
    leader: ManagerPeer, cluster_id: ClusterID, credentials: Credentials
) -> AsyncGenerator[UplinkClient]:
    """Open an uplink to the leader.

    Raises:
        SwarmError: it cannot be reached, or does not lead.
    """
    limits = ChannelLimits(pause_seconds=MANAGER_PAUSE_SECONDS)
    channel = open_channel(leader, cluster_id, credentials, limits)
    try:
        stub: dispatcher_pb2_grpc.DispatcherAsyncStub = dispatcher_pb2_grpc.DispatcherStub(channel)
        call = stub.Uplink(None)
        client = UplinkClient(call)
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX + limits.pause_seconds):
                if not is_admitted(await call.initial_metadata()):
                    raise await client.reason()
        except TimeoutError:
            raise UnavailableError("the leader did not respond in time") from None
        yield client
    finally:
        await channel.close(None)
