"""The connection on which the daemon hands one request to a builder process.

The daemon sends a `Head`, and the builder ends with an `Outcome`. The client's socket is passed
as a descriptor if both are on one node; otherwise its data travels in frames. Either side ends the
request by closing the link.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Literal

import msgspec

from proto.access.collections import ROOT
from proto.access.imageaccess import ImageAccess
from proto.channel.streams import FrameStream
from proto.deployments.buildwire import FRAMING, PIECE_BYTES, Frame, Kind
from proto.errors import InvalidError, SwarmError, make_error
from proto.system.machine import create_socket_pair

UNEXPECTED = "the builder failed because of an unexpected error: see the daemon's log"

Operation = Literal["classic", "native", "grpc", "session", "cancel", "usage", "prune", "relayed"]


class Head(msgspec.Struct, frozen=True, kw_only=True):
    """A request that has passed the gate. Its headers may contain credentials.

    Attributes:
        caller: identifies the principal; sessions and contexts of different callers are separate.
        is_restricted: whether the policy limits the caller, who then has a separate cache.
        early: what the client has sent after the request, before the daemon handed it over.
        node: the builder's node if the daemon is on another one, which then publishes the images.
        warning: is shown at the start of each build.
        authorizes, copies: always true. Only a builder of 0.4 reads them.
        listed, pruned: the collections whose cache the caller may list and prune.
    """

    operation: Operation
    caller: str = ""
    is_restricted: bool = True
    query: dict[str, list[str]] = {}
    headers: dict[str, str] = {}
    early: bytes = b""
    node: str = ""
    warning: str = ""
    authorizes: bool = True
    copies: bool = True
    listed: tuple[str, ...] = (ROOT,)
    pruned: tuple[str, ...] = (ROOT,)

    def parameter(self, name: str) -> str:
        """Return the first value of a query parameter; "" if it is absent."""
        return next(iter(self.query.get(name, ())), "")


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """How a request has ended.

    Attributes:
        error: why it failed, with an HTTP `status`; "" if it did not.
        tags: the names of the images that were built.
        records: entries of the build cache, as the Engine API has them.
    """

    error: str = ""
    status: int = 500
    tags: tuple[str, ...] = ()
    records: tuple[dict[str, Any], ...] = ()

    def check(self) -> None:
        """Raise the error, if there is one."""
        if self.error:
            raise make_error(SwarmError, self.error, {"http_status": self.status})


class Authorize(msgspec.Struct, frozen=True, tag=True):
    """A builder asks for the rights of a build with this collection label; see `Authorized`."""

    label: str
    tags: tuple[str, ...]
    pushes: bool


class Authorized(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of a build, or the `error` with its HTTP `status` if it must not run.

    Attributes:
        has_store: whether the client has asked a manager, and so expects the image in the store.
        stored_names: the tags that the store has, or whose repository it has.
    """

    access: ImageAccess | None = None
    may_publish: bool = False
    has_store: bool = False
    stored_names: tuple[str, ...] = ()
    error: str = ""
    status: int = 500


class Publish(msgspec.Struct, frozen=True, tag=True):
    """Another node's builder asks the manager to publish its image; the reply is `Published`.

    With `is_local` the manager only copies the image.
    """

    image_id: str
    names: tuple[str, ...]
    label: str = ""
    is_local: bool = False


class Grant(msgspec.Struct, frozen=True, tag=True):
    """It asks to read an image of the cluster's store; the reply is `NAME@DIGEST`, or ""."""

    reference: str
    label: str = ""


BuilderCall = Authorize | Publish | Grant


class Published(msgspec.Struct, frozen=True):
    """Whether all names have entered the cluster's store, and the lines that say so."""

    is_published: bool
    note: str
    refusal: str = ""


def decode[T](payload: bytes, wanted: type[T]) -> T:
    """Decode a message from another process or node."""
    try:
        return msgspec.json.decode(payload, type=wanted)
    except msgspec.DecodeError:
        raise InvalidError(
            "a builder's message cannot be read: run the same version of swarmd on both nodes"
        ) from None


class Link:
    """Sends and receives frames on a stream."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self._frames = FrameStream(reader, writer, FRAMING)

    def post(self, kind: Kind, channel: int = 0, payload: bytes = b"") -> None:
        """Send a frame without waiting; nothing happens on a closed connection."""
        self._frames.post(payload, kind, channel)

    async def send(self, kind: Kind, channel: int = 0, payload: bytes = b"") -> None:
        """Send a frame, and wait while the other side does not read."""
        await self._frames.send(payload, kind, channel)

    async def receive(self) -> Frame | None:
        """Return the next frame; None when the connection has ended."""
        if (frame := await self._frames.receive()) is None:
            return None
        (kind, channel), payload = frame
        return Frame(kind, channel, payload)

    async def send_from(
        self, source: socket.socket, watch: Callable[[bytes], None] | None = None
    ) -> None:
        """Send all that a socket receives, and then its end; `watch` gets each piece first."""
        loop = asyncio.get_running_loop()
        # A connection that breaks has ended, and whoever reads the link notices a broken link.
        with contextlib.suppress(ConnectionError):
            while data := await loop.sock_recv(source, PIECE_BYTES):
                if watch is not None:
                    watch(data)
                await self.send(Kind.DATA, 0, data)
        with contextlib.suppress(ConnectionError):
            await self.send(Kind.END)


async def deliver(frame: Frame, sink: socket.socket) -> None:
    """Apply a frame of `Link.send_from` to a socket; data for a closed one is dropped."""
    with contextlib.suppress(OSError):
        if frame.kind == Kind.END:
            sink.shutdown(socket.SHUT_WR)
        else:
            await asyncio.get_running_loop().sock_sendall(sink, frame.payload)


@contextlib.asynccontextmanager
async def linked(connected: socket.socket, early: bytes = b"") -> AsyncIterator[Link]:
    """Provide a link on a duplicate of a socket; `early` was received before."""
    reader, writer = await asyncio.open_unix_connection(sock=connected.dup(), limit=PIECE_BYTES)
    writer.transport.set_write_buffer_limits(high=0)  # `drain` returns when all is sent.
    reader.feed_data(early)
    try:
        yield Link(reader, writer)
    finally:
        writer.transport.abort()


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that do not block."""
    pair = create_socket_pair()
    for end in pair:
        end.setblocking(False)
    return pair


class Tasks:
    """Tasks that end with an `async with` block. Unlike in a `TaskGroup`, each may fail alone."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine. The caller takes its result, unless the block ends first."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine whose failure the caller notices otherwise, as a connection's end."""
        _ = self.start(work)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        if task.cancelled() or task.exception() is None:
            self._tasks.discard(task)

    async def __aenter__(self) -> Tasks:  # noqa: PYI034 -- there are no subclasses
        return self

    async def __aexit__(self, *_: object) -> None:
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            is_expected = isinstance(result, SwarmError | ConnectionError)
            if isinstance(result, Exception) and not is_expected:
                raise result


async def until_closed[T](work: Coroutine[Any, Any, T], reading: Coroutine[Any, Any, None]) -> T:
    """Return the result of `work`, which is cancelled if `reading` a connection ends first."""
    async with Tasks() as tasks:
        working, reader = tasks.start(work), tasks.start(reading)
        await asyncio.wait([working, reader], return_when=asyncio.FIRST_COMPLETED)
        if working.done():
            return working.result()
        reader.result()
        raise ConnectionResetError
