"""Receives messages and snapshots from peers, and checks which peers may send them.

The TLS handshake has verified that the peer's certificate comes from this cluster's authority. This
module checks the rest: the peer has to be a manager of this cluster and a member of the replicated
log, its certificate must not be expired, and the stream has to be meant for this node. It checks
this when a stream opens and again with each frame, because the answer may change while the stream
is open. The peer is told the reason of a refusal, which is also logged once a minute.

A peer has one stream of each kind. When it opens a new one, the old one is left over from a broken
connection. The old stream is ended before the new one is accepted, so that messages stay in order.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import override

import msgspec
import structlog
from grpc import aio

from nodeport.access.peer import Calls
from nodeport.raft.exclusive import CutError, ExclusiveStreams
from nodeport.raft.link import ACCEPTED_BY_KEY, FROM_KEY, LANE_KEY, SENDER_KEY, TO_KEY, SharedParts
from nodeport.streams import send_metadata
from pki.identity import CertificateIdentity, check_manager, read_identity
from proto.errors import DeniedError, InvalidError, SwarmError, UnavailableError
from proto.ids import ClusterID, NodeID
from proto.v1 import raft_pb2, raft_pb2_grpc
from raft.limits import Lane

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SNAPSHOT = "snapshot"

OnMessages = Callable[[NodeID, Sequence[bytes]], Awaitable[None] | None]
"""Receives the messages of one frame, and the node ID that the peer's certificate proves.

If it returns an awaitable, nothing more is read from that lane until it is done, which slows the
sender down. It raises `DeniedError` if a message has another sender or cannot be read; the stream
then ends with that reason.
"""

OnSnapshot = Callable[[NodeID, bytes, AsyncIterator[bytes]], Awaitable[None]]
"""Receives a snapshot: the peer's node ID, the header and the content. It returns when it has
stored the snapshot.

The snapshot is complete only if the iterator ends normally; it raises `UnavailableError` if the
stream was cut. The sender gets any `SwarmError` that this function raises.
"""


Context = aio.ServicerContext[object, raft_pb2.Outcome]


class Rules(msgspec.Struct, frozen=True):
    """The rules by which peers are admitted; `is_allowed` tells whether a node is a member."""

    me: NodeID
    cluster_id: ClusterID
    is_allowed: Callable[[NodeID], bool]
    is_promoted: Callable[[Calls], bool] = lambda _context: False

    def check(self, peer: CertificateIdentity, now: float, context: Calls | None = None) -> None:
        """Refuse a peer that may not send messages now.

        Args:
            peer: the identity in its certificate.
            now: seconds since the epoch.
            context: its call, for `is_promoted`.

        Raises:
            DeniedError: the peer may not send messages; the message has the reason.
        """
        check_manager(peer, self.cluster_id, now)
        if not self.is_allowed(peer.node_id) and (context is None or not self.is_promoted(context)):
            raise DeniedError(f"node {peer.node_id} is not a Raft member")


class Inbound(raft_pb2_grpc.RaftServicer):
    """The gRPC service that admits peers and passes on what they send."""

    def __init__(
        self,
        rules: Rules,
        shared: SharedParts,
        *,
        on_messages: OnMessages,
        on_snapshot: OnSnapshot,
        on_contact: Callable[[NodeID, str | None], None],
    ) -> None:
        """Begin without streams.

        `on_contact` is called with the node ID of a peer whenever that peer has sent something. If
        the peer has just opened a stream, it also gets the address at which the peer says that it
        can be reached ("" if the peer does not say).
        """
        self._rules = rules
        self._shared = shared
        self._on_messages = on_messages
        self._on_snapshot = on_snapshot
        self._on_contact = on_contact
        self._streams = ExclusiveStreams()
        self._addresses: dict[NodeID, str] = {}

    def list_senders(self) -> dict[NodeID, str]:
        """Return the address that each peer with an open stream has given as its own."""
        return {
            node_id: address
            for node_id, address in self._addresses.items()
            if any(self._streams.is_open(node_id, lane.value) for lane in Lane)
        }

    def cut(self, node_id: NodeID) -> None:
        """End all streams of a peer."""
        self._streams.cut(node_id)
        self._addresses.pop(node_id, None)

    @override
    async def Messages(self, request_iterator: object, context: Context) -> raft_pb2.Outcome:
        """Receive a stream of messages."""

        async def take(peer: CertificateIdentity) -> None:
            await self._accept(context, peer)
            while isinstance(frame := await context.read(), raft_pb2.Frame):
                self._rules.check(peer, self._shared.clock.wall(), context)
                self._on_contact(peer.node_id, None)
                slow = self._on_messages(peer.node_id, list(frame.messages))
                if slow is not None:
                    await slow

        return await self._serve(context, _lane_of(context), take)

    @override
    async def Snapshot(self, request_iterator: object, context: Context) -> raft_pb2.Outcome:
        """Receive one snapshot."""

        async def take(peer: CertificateIdentity) -> None:
            await self._accept(context, peer)
            first = await self._next_chunk(context, peer)
            chunks = self._chunks(context, peer)
            await self._on_snapshot(peer.node_id, first.header, chunks)

        return await self._serve(context, SNAPSHOT, take)

    async def _serve(
        self,
        context: Context,
        kind: str,
        take: Callable[[CertificateIdentity], Coroutine[None, None, None]],
    ) -> raft_pb2.Outcome:
        """Admit a peer, run `take` until it ends or is cancelled, and tell the peer the reason."""
        peer_id = "unknown"
        try:
            peer = _identity_of(context)
            peer_id = peer.node_id
            self._admit(context, peer, kind)
            await self._streams.run(peer.node_id, kind, take(peer))
        except SwarmError as error:
            now = self._shared.clock.monotonic()
            if self._shared.throttle.is_due((peer_id, error.message), now):
                if isinstance(error, CutError):
                    log.info("raft_stream_cut", peer_id=peer_id, kind=kind)
                else:
                    log.warning(
                        "raft_peer_refused", peer_id=peer_id, kind=kind, reason=error.message
                    )
            is_denied = isinstance(error, DeniedError)
            return raft_pb2.Outcome(refusal=error.message, is_denied=is_denied)
        except Exception as error:
            # This is a bug in a callback. gRPC would only log it, so the event loop's exception
            # handler is told.
            asyncio.get_running_loop().call_exception_handler(
                {"message": f"receiving {kind} from {peer_id} failed", "exception": error}
            )
            raise
        return raft_pb2.Outcome()

    def _admit(self, context: Context, peer: CertificateIdentity, kind: str) -> None:
        """Refuse a peer that may not send messages to this node, or a stream for another node.

        Raises:
            DeniedError: the peer is refused; the message has the reason.
            InvalidError: the stream does not name its lane.
        """
        self._rules.check(peer, self._shared.clock.wall(), context)
        if not kind:
            raise InvalidError("the stream does not name its lane")
        wanted = _metadata(context, TO_KEY)
        if wanted != self._rules.me:
            raise DeniedError(f"this is node {self._rules.me}, not {wanted or 'nobody'}")

    async def _accept(self, context: Context, peer: CertificateIdentity) -> None:
        if address := _metadata(context, FROM_KEY):
            self._addresses[peer.node_id] = address
        senders = ((SENDER_KEY, f"{key}={value}") for key, value in self.list_senders().items())
        await send_metadata(context, ((ACCEPTED_BY_KEY, self._rules.me), *senders))
        self._on_contact(peer.node_id, address)

    async def _next_chunk(
        self, context: Context, peer: CertificateIdentity
    ) -> raft_pb2.SnapshotChunk:
        try:
            async with asyncio.timeout(self._shared.limits.snapshot_stall_seconds_max):
                chunk = await context.read()
        except TimeoutError as error:
            raise UnavailableError(f"the snapshot from node {peer.node_id} stalled") from error
        if not isinstance(chunk, raft_pb2.SnapshotChunk):
            raise UnavailableError(f"the snapshot from node {peer.node_id} was truncated")
        self._rules.check(peer, self._shared.clock.wall(), context)
        self._on_contact(peer.node_id, None)
        return chunk

    async def _chunks(self, context: Context, peer: CertificateIdentity) -> AsyncIterator[bytes]:
        while True:
            chunk = await self._next_chunk(context, peer)
            if chunk.data:
                yield chunk.data
            if chunk.is_last:
                return


def _identity_of(context: Context) -> CertificateIdentity:
    certificates = context.auth_context().get("x509_pem_cert", ())
    for certificate in certificates:
        return read_identity(certificate)
    raise DeniedError("a manager needs a certificate issued by this cluster")


def _metadata(context: Context, key: str) -> str:
    for name, value in context.invocation_metadata() or ():
        if name == key and isinstance(value, str):
            return value
    return ""


def _lane_of(context: Context) -> str:
    value = _metadata(context, LANE_KEY)
    return value if value in {lane.value for lane in Lane} else ""
