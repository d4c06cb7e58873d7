"""The transport of the replicated log: one `Transport` for one member.

It carries messages and snapshots, which it does not look into, to and from peers whose certificates
it has checked. It may lose messages, which Raft tolerates. But its queues are bounded, it never
blocks the caller, and it passes on nothing from nodes that are not members.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Self

import msgspec
import structlog
from grpc import aio

from nodeport.access.log_throttle import Throttle
from nodeport.access.peer import Calls
from nodeport.endpoints import Interceptor
from nodeport.port import ListeningPort, report_bug
from nodeport.raft.inbound import Inbound, OnMessages, OnSnapshot, Rules
from nodeport.raft.link import LinkStats, PeerLink, SharedParts, Target
from nodeport.raft.outgoing_snapshot import send_snapshot
from pki.identity import CredentialsSource, check_manager, read_identity
from proto.clock import Clock
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError
from proto.ids import ClusterID, NodeID
from proto.v1 import raft_pb2_grpc
from raft.limits import Lane, Limits

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class PeerStatus(msgspec.Struct, frozen=True):
    """The state of the connections to one peer.

    Attributes:
        address: the address to which this node connects.
        is_reachable: whether the streams of both lanes are open.
        contact: the monotonic time at which the peer last sent something; None if never.
        queued_bytes: the size of the messages that wait to be sent, on both lanes.
        lanes: the counters of each lane.
    """

    address: str
    is_reachable: bool
    contact: float | None
    queued_bytes: int
    lanes: dict[Lane, LinkStats]


class Transport:
    """Carries messages between this member and its peers. Belongs to one event loop."""

    def __init__(
        self,
        me: NodeID,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        *,
        on_messages: OnMessages,
        on_snapshot: OnSnapshot,
        on_unreachable: Callable[[NodeID], None],
        is_allowed: Callable[[NodeID], bool],
        clock: Clock,
        rng: random.Random,
        limits: Limits = Limits(),  # noqa: B008 -- frozen
        address: str = "",
        on_ended: Callable[[NodeID], None] = lambda _node_id: None,
        is_promoted: Callable[[Calls], bool] = lambda _context: False,
    ) -> None:
        """Create the transport; `start` opens it.

        Args:
            me: the ID of this node.
            cluster_id: the ID of this cluster; nodes of others are refused.
            credentials: returns this node's credentials; called for each connection.
            on_messages: gets the messages of peers; see `OnMessages`.
            on_snapshot: gets the snapshots of peers; see `OnSnapshot`.
            on_unreachable: called with a peer's node ID after messages to it were lost, or may have
                been. It is called by the event loop, never from within a method of this class.
            is_allowed: returns whether a node is a member; called with every frame.
            clock: the clock for dates of certificates and for durations.
            rng: spreads the retries over time.
            limits: the limits of queues, messages and times.
            address: the address at which peers reach this member. They are told it, since it may
                have changed.
            on_ended: called with a peer's node ID when a connection has broken and the peer's host
                refuses another one, since no program listens there.
            is_promoted: returns whether a caller that is no member has become one meanwhile.
        """
        self._me = me
        self._address = address
        self._cluster_id = cluster_id
        self._shared = SharedParts(
            credentials, limits, clock, rng, Throttle(), self.suggest_address
        )
        self._on_unreachable = on_unreachable
        self._on_ended = on_ended
        self._links: dict[NodeID, PeerLink] = {}
        self._promoted: dict[NodeID, str] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._snapshots: set[NodeID] = set()
        self._port: ListeningPort | None = None
        self._is_closed = False
        self._inbound = Inbound(
            Rules(me, cluster_id, is_allowed, is_promoted),
            self._shared,
            on_messages=on_messages,
            on_snapshot=on_snapshot,
            on_contact=self._heard,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def start(
        self,
        listen_address: str,
        *,
        add_services: Sequence[Callable[[aio.Server], None]] = (),
        interceptors: Sequence[Interceptor] = (),
    ) -> int:
        """Listen on an address; return the port's number.

        Args:
            listen_address: `host:port`; with port 0 the kernel chooses a free one.
            add_services: functions that add the other services of the node port to the server.
            interceptors: gRPC interceptors, which see every call first. One that is a `Guard` has
                to know every RPC.

        Raises:
            DeniedError: this node's own certificate is not that of a manager of this cluster.
            UnavailableError: the daemon cannot listen on this address.
        """
        assert self._port is None
        mine = read_identity(self._shared.credentials().certificate_pem)
        check_manager(mine, self._cluster_id, self._shared.clock.wall())
        if mine.node_id != self._me:
            raise DeniedError(
                f"the certificate belongs to node {mine.node_id}, but this is node {self._me}"
            )
        port = ListeningPort(
            self._shared.credentials,
            self._shared.limits,
            add_services=(self._add_raft, *add_services),
            interceptors=interceptors,
        )
        number = await port.open(listen_address)
        self._port = port
        return number

    def _add_raft(self, server: aio.Server) -> None:
        raft_pb2_grpc.add_RaftServicer_to_server(self._inbound, server)

    async def close(self) -> None:
        """Stop listening and end all streams; queued messages are dropped."""
        self._is_closed = True
        for node_id in list(self._links):
            self.remove_peer(node_id)
        if self._port is not None:
            await self._port.close()
            self._port = None
        if self._closing:
            await asyncio.wait(self._closing)

    def set_peer(self, node_id: NodeID, address: str) -> None:
        """Add a peer, or change its address, and keep connections to it.

        A peer that is connected has said where it is. That counts, since the log may be behind.
        """
        assert node_id != self._me
        assert not self._is_closed
        self._promoted.pop(node_id, None)
        address = self._inbound.list_senders().get(node_id, address)
        link = self._links.get(node_id)
        if link is not None:
            if link.target.address == address:
                return
            self._close_link(node_id)
        target = Target(node_id, address, self._cluster_id, self._address)
        self._links[node_id] = PeerLink(target, self._shared, self._on_unreachable, self._on_ended)

    def suggest_address(self, node_id: NodeID, address: str) -> None:
        """Try another address of a peer that cannot be reached; an unknown peer is ignored.

        A wrong address leads nowhere, since the handshake demands that very peer's certificate.
        """
        link = self._links.get(node_id)
        if link is not None and not link.is_up:
            self.set_peer(node_id, address)

    def remove_peer(self, node_id: NodeID) -> None:
        """End all connections with a peer, in both directions; an unknown peer is ignored."""
        self._promoted.pop(node_id, None)
        if node_id in self._links:
            self._close_link(node_id)
        self._inbound.cut(node_id)

    def send(
        self, node_id: NodeID, messages: Sequence[bytes], *, lane: Lane = Lane.CONTROL
    ) -> None:
        """Queue messages to a peer. This never waits: messages that cannot be sent are dropped.

        The messages of one lane arrive in their order, if they arrive. After messages were dropped,
        `on_unreachable` is called soon. Messages to an unknown peer are ignored.

        Raises:
            InvalidError: a message is larger than `message_bytes_max`.
        """
        bytes_max = self._shared.limits.message_bytes_max
        for message in messages:
            if len(message) > bytes_max:
                raise InvalidError(
                    f"a message of {len(message)} bytes is more than the {bytes_max} allowed"
                )
        if (address := self._promoted.pop(node_id, "")) and not self._is_closed:
            self.set_peer(node_id, address)
        link = self._links.get(node_id)
        if link is not None:
            link.send(lane, messages)

    async def send_snapshot(
        self, node_id: NodeID, header: bytes, chunks: AsyncIterator[bytes]
    ) -> None:
        """Send a snapshot over a connection of its own; return when the peer has stored it.

        Args:
            node_id: the peer's node ID.
            header: data for the receiver, of `snapshot_header_bytes_max` at most.
            chunks: yields the content; it is read only as fast as it can be sent.

        Raises:
            NotFoundError: the peer is unknown.
            ConflictError: another snapshot is being sent to this peer.
            InvalidError: the header is too large.
            DeniedError: the peer does not accept snapshots from this node.
            UnavailableError: the peer cannot be reached, has failed, or has stopped reading.
        """
        link = self._links.get(node_id)
        if link is None:
            raise NotFoundError("peer", node_id)
        if node_id in self._snapshots:
            raise ConflictError(f"another snapshot is being sent to node {node_id}")
        if len(header) > self._shared.limits.snapshot_header_bytes_max:
            raise InvalidError(f"the snapshot's header is too large: it has {len(header)} bytes")
        self._snapshots.add(node_id)
        try:
            await send_snapshot(link.target, self._shared, header, chunks)
        finally:
            self._snapshots.remove(node_id)

    def refresh_credentials(self) -> None:
        """Replace all connections after the certificate or the roots have changed.

        No message is lost. Connections that peers have opened stay open; new ones use the new
        certificate and the new roots.
        """
        if self._port is not None:
            self._port.renew()
        for link in self._links.values():
            link.redial()

    async def renewed(self) -> None:
        """Wait until new connections to this node get its present certificate."""
        if self._port is not None:
            await self._port.renewed()

    def reachable(self, node_id: NodeID) -> bool:
        """Tell whether the streams of both lanes to a peer are open."""
        link = self._links.get(node_id)
        return link is not None and link.is_up

    def get_address(self, node_id: NodeID) -> str:
        """Return the address at which a peer is dialled; "" for an unknown peer."""
        link = self._links.get(node_id)
        return "" if link is None else link.target.address

    def status(self) -> dict[NodeID, PeerStatus]:
        """Return the state of the connections to each peer."""
        return {node_id: _status(link) for node_id, link in self._links.items()}

    def _heard(self, node_id: NodeID, opened_from: str | None) -> None:
        link = self._links.get(node_id)
        if link is None:
            if opened_from and node_id != self._me:
                self._promoted[node_id] = opened_from  # Connected with the first reply.
            return
        link.heard()
        if opened_from is None:
            return
        if opened_from and opened_from != link.target.address:
            # The peer's certificate proves its identity, so its address can be trusted. The address
            # comes through the log, too, but the log may need this very peer for its majority.
            log.info("raft_peer_moved", peer_id=node_id, address=opened_from)
            self.set_peer(node_id, opened_from)
        else:
            link.hurry()

    def _close_link(self, node_id: NodeID) -> None:
        link = self._links.pop(node_id)
        task = asyncio.create_task(link.close())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
        task.add_done_callback(report_bug)


def _status(link: PeerLink) -> PeerStatus:
    streams = {lane: link.stream(lane) for lane in Lane}
    return PeerStatus(
        address=link.target.address,
        is_reachable=link.is_up,
        contact=link.contact,
        queued_bytes=sum(stream.queued_bytes for stream in streams.values()),
        lanes={lane: msgspec.structs.replace(stream.stats) for lane, stream in streams.items()},
    )
