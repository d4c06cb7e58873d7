"""Connections between nodes over mutual TLS: messages, and streams in pieces."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import struct
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, Protocol

import msgspec
import structlog

from proto.channel.frames import Framing
from proto.channel.messages import Failed, Message, Progress
from proto.channel.streams import FrameStream, translate_errors
from proto.errors import RuntimeFailedError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.system.waiting import cancel_tasks, timeout_without_pauses
from proto.text import printable
from proto.volumes.replication.wire import REPLICATION_PORT
from proto.world import external
from worker.replication.messages import FromPeer
from worker.replication.trees import PIECE_BYTES

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CONNECT_SECONDS_MAX = 3.0
SILENCE_SECONDS_MAX = 30.0
BUSY_SECONDS = 5.0
"""How often a side that works on its own says so."""
HANDSHAKES_MAX, SOURCE_HANDSHAKES_MAX = 256, 32
"""How many connections may be open before they have shown a certificate; and of one address."""
FRAME_BYTES_MAX = 4 * PIECE_BYTES
TEXT_CHARACTERS_MAX = 500

_LOST = "the connection was lost"
_FRAMING = Framing(struct.Struct(">?I"), FRAME_BYTES_MAX, "replication")
_DECODER: msgspec.json.Decoder[FromPeer] = msgspec.json.Decoder(FromPeer)


class Security(Protocol):
    """This node's certificate, as TLS uses it."""

    def get_context(self, *, is_server: bool) -> ssl.SSLContext:
        """Return a context that verifies the other side's certificate, but not its name."""

    def identify(self, connection: ssl.SSLObject) -> NodeID:
        """Return the node of this cluster at the other end, or raise `DeniedError`."""


class Peer:
    """One end of a connection. Its methods raise `SwarmError`.

    Attributes:
        node_id: the other node.
        sent_bytes: all that was sent, without the overhead of TLS.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Use a connection whose handshake is complete."""
        self.node_id = NodeID("")
        self.sent_bytes = 0
        self._reader = reader
        self._writer = writer
        self._frames = FrameStream(reader, writer, _FRAMING)

    def identify(self, security: Security) -> None:
        """Set `node_id` from the other side's certificate."""
        self.node_id = security.identify(self._writer.get_extra_info("ssl_object"))

    def close(self) -> None:
        """End the connection at once."""
        self._writer.transport.abort()

    async def _write(self, data: bytes, *, is_data: bool) -> None:
        self.sent_bytes += _FRAMING.header_bytes + len(data)
        with translate_errors("the node", _LOST):
            async with timeout_without_pauses(10 * SILENCE_SECONDS_MAX):
                await self._frames.send(data, is_data)

    async def _read(self, seconds: float) -> Message | bytes:
        """Return the next message or piece; signs of life are skipped."""
        while True:
            with translate_errors("the node", _LOST):
                async with timeout_without_pauses(seconds):
                    frame = await self._frames.receive()
                if frame is None:
                    raise UnavailableError(_LOST)
                (is_data,), data = frame
                found = data if is_data else _DECODER.decode(data)
            if isinstance(found, Failed):
                raise RuntimeFailedError(printable(found.message, TEXT_CHARACTERS_MAX))
            if not isinstance(found, Progress):
                return found

    async def send(self, message: Message) -> None:
        """Send a message."""
        await self._write(msgspec.json.encode(message), is_data=False)

    async def receive[M: Message](self, kind: type[M], seconds: float = SILENCE_SECONDS_MAX) -> M:
        """Return the next message, which has to be of a kind."""
        found = await self._read(seconds)
        if not isinstance(found, kind):
            raise UnavailableError("the node has sent an unexpected message")
        return found

    async def send_stream(self, pieces: AsyncIterator[bytes]) -> None:
        """Send pieces, and an empty one after the last."""
        async for piece in pieces:
            await self._write(piece, is_data=True)
        await self._write(b"", is_data=True)

    async def receive_stream(self) -> AsyncGenerator[bytes]:
        """Yield the pieces of a stream; raise an error if it is cut."""
        while piece := await self._read(SILENCE_SECONDS_MAX):
            if not isinstance(piece, bytes):
                raise UnavailableError("the node has sent an unexpected message")
            yield piece
            await asyncio.sleep(0)  # Nothing else here waits while data is buffered.

    async def keep_alive[T](self, work: Awaitable[T]) -> T:
        """Await work that may take long, and keep the other side from giving up."""

        async def signal() -> None:
            while True:
                await asyncio.sleep(BUSY_SECONDS)
                await self.send(Progress())

        signalling = asyncio.create_task(signal())
        try:
            return await work
        finally:
            await cancel_tasks([signalling])

    async def refuse(self, reason: str) -> None:
        """Say why the connection ends, and read on for a moment so that this arrives."""
        with contextlib.suppress(SwarmError, OSError):
            await self.send(Failed(reason))
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                while await self._reader.read(PIECE_BYTES):
                    pass


@contextlib.asynccontextmanager
async def connect(security: Security, node_id: NodeID, address: str) -> AsyncIterator[Peer]:
    """Provide a connection with a node."""
    try:
        async with timeout_without_pauses(CONNECT_SECONDS_MAX):
            streams = await asyncio.open_connection(
                address,
                REPLICATION_PORT,
                ssl=security.get_context(is_server=False),
                limit=PIECE_BYTES,
            )
    except OSError as error:
        reason = "no response" if isinstance(error, TimeoutError) else "the connection has failed"
        raise UnavailableError(
            f"cannot reach TCP port {REPLICATION_PORT} of {address}: {reason}"
        ) from error
    peer = Peer(*streams)
    try:
        peer.identify(security)
        if peer.node_id != node_id:
            raise UnavailableError(f"another node has responded at {address}")
        yield peer
    finally:
        peer.close()


class Port:
    """The port on which this node receives; it is open while somebody needs it."""

    def __init__(
        self, security: Security, serve: Callable[[Peer], Coroutine[Any, Any, None]]
    ) -> None:
        """Pass each connection of a node of this cluster to `serve`."""
        self._security = security
        self._serve = serve
        self._tasks: set[asyncio.Task[None]] = set()
        self._listener: socket.socket | None = None
        self._handshakes: Counter[str] = Counter()

    @property
    def is_open(self) -> bool:
        """Whether it listens."""
        return self._listener is not None

    def open(self) -> None:
        """Begin to listen, or raise `RuntimeFailedError`."""
        if self._listener is not None:
            return
        try:
            listener = _listen()
        except OSError as error:
            message = f"it cannot listen on TCP port {REPLICATION_PORT}: {reason_of(error)}"
            raise RuntimeFailedError(message) from error
        listener.setblocking(False)
        self._listener = listener
        asyncio.get_running_loop().add_reader(listener, self._accept, listener)

    async def close(self) -> None:
        """Stop listening, and end all connections."""
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
            self._listener = None
        await cancel_tasks(self._tasks)

    def _accept(self, listener: socket.socket) -> None:
        try:
            client, (source, *_) = listener.accept()
        except OSError as error:
            log.debug("replication_peer_not_accepted", reason=reason_of(error))
            return
        counts = self._handshakes
        if counts.total() >= HANDSHAKES_MAX or counts[source] >= SOURCE_HANDSHAKES_MAX:
            client.close()
            return
        self._handshakes += Counter([source])
        self._tasks.add(task := asyncio.create_task(self._admit(client, source)))
        task.add_done_callback(self._tasks.discard)

    async def _admit(self, client: socket.socket, source: str) -> None:
        loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(PIECE_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        try:
            transport, _ = await loop.connect_accepted_socket(
                lambda: protocol,
                client,
                ssl=self._security.get_context(is_server=True),
                ssl_handshake_timeout=CONNECT_SECONDS_MAX,
            )
        except (OSError, SwarmError) as error:
            client.close()
            log.debug("replication_peer_refused", address=source, reason=reason_of(error))
            return
        finally:
            self._handshakes -= Counter([source])
        peer = Peer(reader, asyncio.StreamWriter(transport, protocol, reader, loop))
        try:
            peer.identify(self._security)
            await self._serve(peer)
        except (SwarmError, OSError) as error:
            log.debug("replication_peer_lost", peer_id=peer.node_id, reason=reason_of(error))
            if peer.node_id:
                await peer.refuse(reason_of(error))
        finally:
            peer.close()


@external
def _listen() -> socket.socket:
    has_both = socket.has_dualstack_ipv6()
    return socket.create_server(
        ("", REPLICATION_PORT),
        family=socket.AF_INET6 if has_both else socket.AF_INET,
        dualstack_ipv6=has_both,
    )
