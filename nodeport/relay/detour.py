"""Connects a node with a manager that it cannot reach, through another manager.

Logs and relayed calls need a connection from the node to the manager that has the client. The
other manager only copies the bytes of that connection, so its TLS and its authorization are the
same as on a direct one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Protocol

import grpc
import msgspec
import structlog
from grpc import aio

from nodeport.channel import ChannelLimits, open_channel
from nodeport.streams import admit, is_admitted
from pki.identity import CredentialsSource
from proto.errors import NotFoundError, UnavailableError, reason_of
from proto.ids import ClusterID, NodeID
from proto.parsing.address import split_port
from proto.sessions.managers import ManagerPeer
from proto.system.machine import create_socket
from proto.system.waiting import until_first
from proto.v1 import relay_pb2 as pb
from proto.v1 import relay_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TARGET_KEY = "swarm-detour-to"
DIRECT_SECONDS = 1.0
"""How long a node tries to connect directly, and then through each other manager."""
DETOURS_MAX = 8
"""How many connections a manager passes on for one node."""
_PIECE_BYTES = 64 * 1024
_PEER_CREDENTIALS = struct.Struct("iII")


class _Stream(Protocol):
    async def read(self) -> object: ...
    async def write(self, message: pb.RelayPiece, /) -> None: ...


async def _copy(
    stream: _Stream, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Copy in both directions until one of them ends."""

    async def to_stream() -> None:
        while data := await reader.read(_PIECE_BYTES):
            await stream.write(pb.RelayPiece(data=data))

    async def from_stream() -> None:
        while isinstance(piece := await stream.read(), pb.RelayPiece):
            writer.write(piece.data)
            await writer.drain()

    try:
        await until_first(to_stream(), from_stream())
    except (OSError, aio.BaseError, aio.AioRpcError, asyncio.InvalidStateError) as error:
        log.debug("detour_broken", reason=reason_of(error))


async def pass_on(context: aio.ServicerContext[Any, Any], managers: Sequence[ManagerPeer]) -> None:
    """Serve a node's detour to the node port of one of the managers.

    Raises:
        NotFoundError: the call names no manager.
        UnavailableError: this manager cannot reach it either.
    """
    wanted = next((str(v) for k, v in context.invocation_metadata() or () if k == TARGET_KEY), "")
    target = next((peer for peer in managers if peer.node_id == wanted), None)
    if target is None:
        raise NotFoundError("manager", wanted[:64])
    try:
        async with asyncio.timeout(DIRECT_SECONDS):
            reader, writer = await asyncio.open_connection(*split_port(target.address, "address"))
    except OSError as error:
        raise UnavailableError(f"cannot reach {target.address}: {reason_of(error)}") from error
    with contextlib.closing(writer):
        await admit(context)
        await _copy(context, reader, writer)


class Detours:
    """Opens a node's channels to managers, directly if that works."""

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        managers: Callable[[], Sequence[ManagerPeer]],
        limits: ChannelLimits,
    ) -> None:
        """Use `managers` for the way through; `credentials` is called for each channel."""
        self._cluster_id = cluster_id
        self._credentials = credentials
        self._managers = managers
        self._limits = limits

    @contextlib.asynccontextmanager
    async def channel(self, peer: ManagerPeer) -> AsyncGenerator[aio.Channel]:
        """Open a channel; if there is no way, its calls fail as those of a direct one."""
        others = [other for other in self._managers() if other.node_id not in {"", peer.node_id}]
        async with self._open(peer) as direct:
            if not others or await _connects(direct):
                yield direct
                return
            for other in others:
                async with self._through(other, peer) as indirect:
                    if await _connects(indirect):
                        log.info("detour_opened", peer_id=peer.node_id, through=other.node_id)
                        yield indirect
                        return
            yield direct

    @contextlib.asynccontextmanager
    async def _open(self, peer: ManagerPeer) -> AsyncGenerator[aio.Channel]:
        channel = open_channel(peer, self._cluster_id, self._credentials(), self._limits)
        try:
            yield channel
        finally:
            await channel.close(None)

    @contextlib.asynccontextmanager
    async def _through(self, other: ManagerPeer, peer: ManagerPeer) -> AsyncGenerator[aio.Channel]:
        """Open a channel to a local socket, whose connections `other` passes on to `peer`."""
        async with self._open(other) as outer:
            listener = create_socket(socket.AF_UNIX)
            listener.bind("")  # The kernel chooses an abstract name.
            name = listener.getsockname()[1:].decode()
            serving: set[asyncio.Task[None]] = set()

            def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                task = asyncio.create_task(_serve(outer, peer.node_id, reader, writer))
                serving.add(task)
                task.add_done_callback(serving.discard)
                task.add_done_callback(lambda _task: writer.close())

            server = await asyncio.start_unix_server(accept, sock=listener)
            try:
                local = msgspec.structs.replace(peer, address=f"unix-abstract:{name}")
                async with self._open(local) as inner:
                    yield inner
            finally:
                server.close()
                for task in serving:
                    task.cancel()


async def _serve(
    outer: aio.Channel, target: NodeID, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Pass one local connection on, if it is this process's own: anybody can connect."""
    peer = writer.get_extra_info("socket").getsockopt(
        socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size
    )
    if _PEER_CREDENTIALS.unpack(peer)[0] != os.getpid():
        return
    stub: relay_pb2_grpc.RelayAsyncStub = relay_pb2_grpc.RelayStub(outer)
    call = stub.Detour(None, metadata=((TARGET_KEY, target),))
    try:
        if is_admitted(await call.initial_metadata()):
            await _copy(call, reader, writer)
    finally:
        call.cancel()


async def _connects(channel: aio.Channel) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DIRECT_SECONDS):
            while (state := channel.get_state(try_to_connect=True)) in {
                grpc.ChannelConnectivity.IDLE,
                grpc.ChannelConnectivity.CONNECTING,
            }:
                await channel.wait_for_state_change(state)
    return channel.get_state() is grpc.ChannelConnectivity.READY
