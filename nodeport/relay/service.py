"""The gRPC service for connections that nodes open for this manager's clients."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, override

import structlog
from grpc import aio

from nodeport.access.peer import identity_of
from nodeport.errors import abort
from nodeport.relay.api import Offers
from nodeport.relay.detour import DETOURS_MAX, pass_on
from nodeport.relay.line import AHEAD_BYTES_MAX, carry
from nodeport.streams import admit
from proto.errors import ResourceExhaustedError, SwarmError, UnavailableError
from proto.ids import NodeID
from proto.sessions.managers import ManagerPeer
from proto.system.waiting import until_first
from proto.v1 import relay_pb2 as pb
from proto.v1 import relay_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

IDLE_SECONDS = 60.0
"""How long a connection waits for a client."""

Context = aio.ServicerContext[Any, Any]


class OfferedConnection:
    """A connection with a node's API, for one client of this manager after the other."""

    def __init__(
        self, node_id: NodeID, context: Context, needs_another: Callable[[], bool]
    ) -> None:
        """Begin without a client.

        Args:
            node_id: the node.
            context: the stream from the node.
            needs_another: returns whether the node has to open a connection for the next client.
        """
        self._node_id = node_id
        self._context = context
        self._needs_another = needs_another
        self._has_answered = False
        self._on_answer: Callable[[bytes], None] | None = None
        self.is_used = asyncio.Event()
        self.is_free = asyncio.Event()
        self.is_broken = asyncio.Event()

    async def read(self) -> object:
        """Return the next piece from the node, or something else at the end of the stream."""
        piece = await self._context.read()
        if not self._has_answered and isinstance(piece, pb.RelayPiece) and piece.data:
            self._has_answered = True
            on_answer, self._on_answer = self._on_answer, None
            if on_answer is not None:
                on_answer(piece.data)
        return piece

    async def write(self, message: pb.RelayPiece, /) -> None:
        """Send a piece to the node."""
        await self._context.write(message)

    async def relay(
        self, client: socket.socket, first: bytes, on_answer: Callable[[bytes], None] | None = None
    ) -> None:
        """Connect a client with the node's API until one of them closes the connection.

        Args:
            client: the client's connected socket, which does not block.
            first: what the client has sent already.
            on_answer: is called with the first data from the node.

        Raises:
            UnavailableError: the node has sent nothing.
        """
        self.is_free.clear()
        self.is_used.set()
        self._has_answered, self._on_answer = False, on_answer
        reason = "it closed the connection"
        try:
            await self.write(
                pb.RelayPiece(
                    data=first,
                    needs_another=self._needs_another(),
                    ahead_bytes_max=AHEAD_BYTES_MAX,
                )
            )
            await until_first(self._carry(client), self.is_broken.wait())
        except (aio.BaseError, UnavailableError) as error:
            reason = str(error) or "the connection was lost"
        finally:
            if not self.is_free.is_set():
                self.is_broken.set()
        if not self._has_answered:
            raise UnavailableError(f"node {self._node_id} did not respond: {reason}")
        if self.is_broken.is_set():
            log.info("relay_broken", peer_id=self._node_id, reason=reason)

    async def _carry(self, client: socket.socket) -> None:
        await carry(self, client, has_told=True)
        self.is_used.clear()
        self.is_free.set()


class RelayService(relay_pb2_grpc.RelayServicer):
    """Keeps the connections of nodes, and offers them to clients while they are free."""

    def __init__(
        self, offers: Offers, managers: Callable[[], Sequence[ManagerPeer]] = tuple
    ) -> None:
        """Create the service; `offers` hands connections to clients; detours end at `managers`."""
        self._offers = offers
        self._managers = managers
        self._detours: Counter[NodeID] = Counter()

    @override
    async def Detour(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]  # as below
        """Pass a connection of the calling node on to another manager."""
        own = Counter([identity_of(context).node_id])
        self._detours += own
        try:
            if any(self._detours[node_id] > DETOURS_MAX for node_id in own):
                await abort(context, ResourceExhaustedError("this node has too many detours"))
            await pass_on(context, self._managers())
        except SwarmError as error:
            await abort(context, error)
        finally:
            self._detours -= own

    @override
    async def Connect(self, request_iterator: object, context: Context) -> None:  # type: ignore[override]  # grpc.aio takes a coroutine, too
        """Keep one connection with the calling node, until nobody has used it for a while."""
        node_id = identity_of(context).node_id
        connection = OfferedConnection(node_id, context, lambda: self._offers.is_short(node_id))
        try:
            self._offers.check(node_id)
            await admit(context)
            while True:
                self._offers.add(node_id, connection)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_SECONDS):
                        await connection.is_used.wait()
                if not connection.is_used.is_set():
                    return
                await until_first(connection.is_free.wait(), connection.is_broken.wait())
                if connection.is_broken.is_set():
                    return
        except SwarmError as error:
            await abort(context, error)
        finally:
            self._offers.remove(node_id, connection)
            connection.is_broken.set()
