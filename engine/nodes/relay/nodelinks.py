"""Connects a leader's controller with its part on any node, the leader's own included."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from http import HTTPStatus
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.call import CALL
from engine.http.requests import STREAMS, body_bytes
from engine.http.transport.takeover import Answered, detached
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal, Voucher, header_of
from engine.nodes.relay.client import open_socket
from engine.nodes.relay.messages import encode_request, parse_status
from nodeport.relay.api import enlarge_buffer
from proto.channel.sockets import SILENCE_SECONDS_MAX
from proto.errors import DeniedError, UnavailableError
from proto.ids import NodeID
from proto.system.machine import create_socket_pair
from proto.system.waiting import cancel_tasks

if TYPE_CHECKING:
    from manager.controllers.host import Manager
    from manager.store import Store

Serve = Callable[[socket.socket], Awaitable[None]]
_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n\r\n"


class NodeLinks:
    """The connections of one feature.

    Attributes:
        path: the route at which a node calls `accept_leader`.
    """

    def __init__(self, path: str, serve: Serve, find_manager: Callable[[], Manager | None]) -> None:
        """Serve this node's end with `serve`, and use its manager while it has one."""
        self.path = path
        self._serve = serve
        self._find_manager = find_manager

    def _require_manager(self) -> Manager:
        if (manager := self._find_manager()) is None:
            raise UnavailableError("this node is not a manager any more")
        return manager

    def store(self) -> Store:
        """Return the cluster's state."""
        return self._require_manager().store

    async def serve(self, own: socket.socket) -> None:
        """Serve a connection of the leader."""
        await self._serve(own)

    @contextlib.asynccontextmanager
    async def connect(self, node_id: NodeID) -> AsyncIterator[socket.socket]:
        """Provide a socket that a node serves."""
        manager = self._require_manager()
        if node_id == manager.node_id:
            async with self._connect_self() as own:
                yield own
            return
        if manager.connector is None:
            raise UnavailableError("this node is not a manager any more")
        voucher = header_of(Voucher(Principal("node", name="manager"), manager.node_id))
        first = encode_request("POST", self.path, {PRINCIPAL_HEADER: voucher}, b"")
        async with open_socket(await manager.connector.connect_node(node_id), first) as own:
            if parse_status(await _read_head(own)) != HTTPStatus.OK:
                raise UnavailableError("the node has not accepted the leader's connection")
            enlarge_buffer(own)
            yield own

    @contextlib.asynccontextmanager
    async def _connect_self(self) -> AsyncIterator[socket.socket]:
        own, other = create_socket_pair()
        with own, other:
            own.setblocking(False)
            other.setblocking(False)
            serving = asyncio.create_task(self.serve(other))
            serving.add_done_callback(lambda _: other.close())
            try:
                yield own
            finally:
                await _stop_serving(serving)


async def _stop_serving(serving: asyncio.Task[None]) -> None:
    await cancel_tasks([serving])
    if not serving.cancelled():
        serving.result()


async def _read_head(own: socket.socket) -> bytes:
    """Read as much as `_HEAD` has; the node sends nothing more before the first message."""
    head, loop = b"", asyncio.get_running_loop()
    with contextlib.suppress(OSError):
        async with asyncio.timeout(SILENCE_SECONDS_MAX):
            while len(head) < len(_HEAD) and (piece := await loop.sock_recv(own, len(_HEAD))):
                head += piece
    return head


async def accept_leader(request: web.Request, serve: Serve) -> web.StreamResponse:
    """Turn a manager's request into a connection that `serve` gets."""
    if request[CALL].principal.kind != "node" or not request[CALL].via:
        raise DeniedError(f"only a manager may call {request.path}")
    await body_bytes(request)
    with request.app[STREAMS].held():
        async with detached(request) as (own, _):
            with own, contextlib.suppress(ConnectionError):
                enlarge_buffer(own)
                await asyncio.get_running_loop().sock_sendall(own, _HEAD)
                await serve(own)
    return Answered()
