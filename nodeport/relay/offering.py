"""Opens connections from this node's Engine API to managers, for their clients.

A manager requests the first stream through the leader. It serves one client after the other. When
the manager has no free one left, the node opens another, so that the next client need not wait. The
manager ends streams that nobody uses for a while.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import structlog
from grpc import aio

from nodeport.channel import ChannelLimits, Opener, SharedChannels
from nodeport.errors import error_of, error_of_call
from nodeport.relay.api import CONNECTIONS_MAX, Accept
from nodeport.relay.line import carry
from nodeport.streams import is_admitted
from pki.identity import CredentialsSource
from proto.errors import NotFoundError, SwarmError, UnavailableError
from proto.ids import ClusterID, NodeID
from proto.sessions.connections import ConnectionRequest
from proto.sessions.managers import ManagerPeer
from proto.system.machine import create_socket_pair
from proto.system.waiting import until_first
from proto.v1 import relay_pb2 as pb
from proto.v1 import relay_pb2_grpc

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Call = aio.StreamStreamCall[pb.RelayPiece, pb.RelayPiece]


class ConnectionOffers:
    """Offers managers connections with this node. Belongs to one event loop."""

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        accept: Accept,
        limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
        opener: Opener | None = None,
    ) -> None:
        """Begin without connections; the first one is opened at a manager's request.

        Args:
            cluster_id: the ID of this node's cluster.
            credentials: returns this node's credentials.
            accept: serves the node's API on a socket.
            limits: the limits of the connections.
            opener: opens the channel to a manager; by default a direct one.
        """
        self._accept = accept
        self._channels = SharedChannels(cluster_id, credentials, limits, opener)
        self._open: dict[asyncio.Task[None], ManagerPeer] = {}

    def take(self, request: ConnectionRequest) -> None:
        """Open a connection to the manager that requests it."""
        self._begin(ManagerPeer(request.manager_id, request.address))

    def keep_only(self, managers: Collection[NodeID]) -> None:
        """End the connections with nodes that are not managers any more."""
        for task, peer in list(self._open.items()):
            if peer.node_id not in managers:
                log.info("relay_ended", peer_id=peer.node_id, reason="it is no longer a manager")
                task.cancel()

    async def close(self) -> None:
        """End all connections."""
        tasks = list(self._open)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _begin(self, peer: ManagerPeer) -> None:
        if sum(other == peer for other in self._open.values()) >= CONNECTIONS_MAX:
            log.warning("relay_refused", peer_id=peer.node_id, connections_max=CONNECTIONS_MAX)
            return
        task = asyncio.create_task(self._offer(peer))
        self._open[task] = peer
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        del self._open[task]
        if not task.cancelled() and (bug := task.exception()) is not None:
            log.error("relay_crashed", exc_info=bug)

    async def _offer(self, peer: ManagerPeer) -> None:
        try:
            async with self._channels.to(peer) as channel:
                stub: relay_pb2_grpc.RelayAsyncStub = relay_pb2_grpc.RelayStub(channel)
                call = stub.Connect(None)
                try:
                    await self._carry(call, peer)
                except aio.AioRpcError as error:
                    raise error_of_call(error) from error
                finally:
                    call.cancel()
        except NotFoundError:
            return  # The manager does not need it any more.
        except SwarmError as error:
            log.info("relay_broken", peer_id=peer.node_id, reason=error.message)

    async def _carry(self, call: Call, peer: ManagerPeer) -> None:
        """Connect one client after the other with the node's API."""
        if not is_admitted(await call.initial_metadata()):
            raise error_of(await call.code(), await call.details(), await call.trailing_metadata())
        # While the API does not take what a client sends, nobody reads the stream and sees its end.
        broken = asyncio.Event()
        call.add_done_callback(lambda _: broken.set())
        # The manager ends the stream when it has had no client for a while.
        while isinstance(first := await call.read(), pb.RelayPiece):
            if first.needs_another:
                self._begin(peer)
            own, served = create_socket_pair()
            own.setblocking(False)
            with own:
                end = await self._accept(served)
                try:
                    carrying = carry(call, own, first.data, ahead_bytes_max=first.ahead_bytes_max)
                    await until_first(carrying, _until_gone(broken))
                except BaseException:
                    end()
                    raise


async def _until_gone(broken: asyncio.Event) -> None:
    await broken.wait()
    raise UnavailableError("the manager disconnected")
