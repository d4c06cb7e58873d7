"""gRPC on a connection that exists already, as client or as server, on top of `h2`.

grpcio can neither take a connection over nor say on which one a call came, and a context of many
files is hundreds of thousands of tiny messages, which are read here in batches. The peer may send
`WINDOW_BYTES` ahead on each stream, so a stream that nobody reads holds up no other.

Source: gRPC, doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from enum import IntEnum
from urllib.parse import quote, unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes

from engine.build.link import Tasks
from proto.deployments.buildwire import PAYLOAD_BYTES_MAX, PIECE_BYTES
from proto.errors import InvalidError, SwarmError

WINDOW_BYTES = 4 * 1024 * 1024
_PREFIX = struct.Struct("!?I")
_CANCEL = 8
_CONTENT_TYPE = ("content-type", "application/grpc")
_UNRESERVED = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) != "%")

Headers = Sequence[tuple[str, str]]


class Code(IntEnum):
    """The status codes of gRPC that are used here."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    NOT_FOUND = 5
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14


class RpcError(SwarmError):
    """A call has failed; `details` is an encoded `google.rpc.Status`, or empty."""

    def __init__(self, code: int, message: str, details: bytes = b"") -> None:
        super().__init__(message)
        self.code = code
        self.details = details


class Stream:
    """One call.

    Attributes:
        headers: the peer's headers and trailers, each with its last value.
    """

    def __init__(self, connection: Connection, stream_id: int) -> None:
        self._connection = connection
        self._id = stream_id
        self.headers: dict[str, str] = {}
        self.task: asyncio.Task[None] | None = None
        self._pending = bytearray()
        self._unacknowledged = 0
        self._changed = asyncio.Event()
        self._sending = asyncio.Lock()
        self._has_ended = False
        self._is_reset = False
        self._needs_headers = not connection.is_client

    def take(self, event: events.Event) -> None:
        """Apply an event of the connection."""
        if isinstance(event, events.DataReceived):
            self._pending += event.data
            self._unacknowledged += event.flow_controlled_length
        elif isinstance(event, events.StreamEnded):
            self._has_ended = True
        elif isinstance(
            event, events.RequestReceived | events.ResponseReceived | events.TrailersReceived
        ):
            self.headers |= {_text(name): _text(value) for name, value in event.headers}
        elif isinstance(event, events.StreamReset):
            self.abort()
        self._changed.set()

    def abort(self) -> None:
        """Note that the peer has reset the stream or is gone, and stop serving it."""
        self._is_reset = True
        self._changed.set()
        if self.task is not None:
            self.task.cancel()

    async def receive(self) -> list[bytes]:
        """Wait for messages and return all that have come; none when the peer has sent all.

        Raises:
            RpcError: the call has failed.
        """
        while True:
            messages = self._split()
            is_over = self._has_ended or self._is_reset
            if self._unacknowledged >= WINDOW_BYTES // 4 and not is_over:
                self._connection.acknowledge(self._unacknowledged, self._id)
                self._unacknowledged = 0
            if messages:
                return messages
            if is_over:
                self._check_status()
                return []
            self._changed.clear()
            await self._changed.wait()

    async def messages(self) -> AsyncIterator[bytes]:
        """Yield the messages one by one."""
        while batch := await self.receive():
            for message in batch:
                yield message

    async def only_message(self) -> bytes:
        """Return the one message of a unary request or response."""
        batch = await self.receive()
        if len(batch) != 1 or await self.receive():
            raise InvalidError("a gRPC call has not exactly one message")
        return batch[0]

    def _split(self) -> list[bytes]:
        messages, offset, pending = [], 0, self._pending
        while len(pending) - offset >= _PREFIX.size:
            is_compressed, size = _PREFIX.unpack_from(pending, offset)
            if is_compressed or size > PAYLOAD_BYTES_MAX:
                raise InvalidError(
                    f"a gRPC message is compressed or exceeds {PAYLOAD_BYTES_MAX} bytes"
                )
            if (end := offset + _PREFIX.size + size) > len(pending):
                break
            messages.append(bytes(pending[end - size : end]))
            offset = end
        del pending[:offset]
        return messages

    def _check_status(self) -> None:
        if not self._has_ended:
            raise RpcError(Code.UNAVAILABLE, "the client has disconnected")
        status = self.headers.get("grpc-status", "")
        if self._connection.is_client and status != "0":
            code = next((code for code in Code if str(code.value) == status), Code.UNKNOWN)
            raise RpcError(code, unquote(self.headers.get("grpc-message", "the call has failed")))

    async def send(self, messages: Iterable[bytes]) -> None:
        """Send messages. After the call's end they are dropped, and `receive` says why."""
        rest = memoryview(b"".join(_PREFIX.pack(False, len(each)) + each for each in messages))
        connection = self._connection
        async with self._sending:
            self.send_headers()
            while rest and self._is_open:
                size = connection.send_some(self._id, rest)
                rest = rest[size:]
                await (connection.drain() if size else connection.window_opened())

    @property
    def _is_open(self) -> bool:
        return not self._is_reset and not (self._connection.is_client and self._has_ended)

    def send_headers(self) -> None:
        """Begin a response, unless it has begun."""
        if self._needs_headers and self._is_open:
            self._needs_headers = False
            self._connection.send_headers(self._id, [(":status", "200"), _CONTENT_TYPE])

    def end_request(self) -> None:
        """Tell the server that the client has sent all messages."""
        if self._is_open:
            self._connection.h2.end_stream(self._id)
            self._connection.flush()

    def end_response(self, error: RpcError | None) -> None:
        """Send the status."""
        trailers = [("grpc-status", str(0 if error is None else int(error.code)))]
        if error is not None:
            trailers.append(("grpc-message", quote(error.message, _UNRESERVED, errors="replace")))
            if error.details:
                trailers.append(
                    ("grpc-status-details-bin", base64.b64encode(error.details).decode())
                )
        self.send_headers()
        if self._is_open:
            self._connection.send_headers(self._id, trailers, is_last=True)

    def close(self) -> None:
        """Forget the stream, and reset it if it is still open."""
        self._connection.forget(self._id, is_reset=self._is_reset)
        self._is_reset = True


def _text(value: bytes | str) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else value


Handler = Callable[[Stream], Awaitable[None]]
"""Serves a call; its status follows from the `RpcError` that this raises."""


class Connection:
    """An HTTP/2 connection, which works while `run` does."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, handler: Handler | None
    ) -> None:
        """Begin as a server or, without a handler, as a client."""
        self._reader, self._writer, self._handler = reader, writer, handler
        self.is_client = handler is None
        self.h2 = H2Connection(
            H2Configuration(client_side=self.is_client, validate_inbound_headers=False)
        )
        self._streams: dict[int, Stream] = {}
        self._window_opened = asyncio.Event()
        self._unacknowledged = 0
        self._is_closed = False
        self.h2.initiate_connection()
        self.h2.update_settings(
            {
                SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
                SettingCodes.MAX_FRAME_SIZE: PIECE_BYTES,
            }
        )
        self.h2.max_inbound_frame_size = PIECE_BYTES  # The peer may use it before it acknowledges.
        self.acknowledge(2 * WINDOW_BYTES, None)

    async def run(self) -> None:
        """Read until the peer closes the connection; then end all calls."""
        async with Tasks() as tasks:
            try:
                while data := await self._reader.read(PIECE_BYTES):
                    for event in self.h2.receive_data(data):
                        self._take(event, tasks)
                    if self._is_closed:
                        return
                    if self._unacknowledged >= WINDOW_BYTES:
                        self.acknowledge(self._unacknowledged, None)
                        self._unacknowledged = 0
                    self.flush()
                    await asyncio.sleep(0)  # Reading does not wait while data is buffered.
            except H2Error as error:
                raise InvalidError(f"the client does not speak HTTP/2 correctly: {error}") from None
            except ConnectionError:
                return  # Clients close their connections without reading all.
            finally:
                self._is_closed = True
                self._window_opened.set()
                for stream in tuple(self._streams.values()):
                    stream.abort()

    def _take(self, event: events.Event, tasks: Tasks) -> None:
        if isinstance(event, events.DataReceived):
            self._unacknowledged += event.flow_controlled_length
        elif isinstance(event, events.RequestReceived):
            served = self._streams[event.stream_id] = Stream(self, event.stream_id)
            served.task = tasks.start(self._serve(served))
            served.task.add_done_callback(lambda _: served.close())
        elif isinstance(event, events.ConnectionTerminated):
            self._is_closed = True
        else:
            self._window_opened.set()  # The window has grown, or a stream that waits has ended.
        if (stream := self._streams.get(getattr(event, "stream_id", 0))) is not None:
            stream.take(event)

    async def _serve(self, stream: Stream) -> None:
        assert self._handler is not None
        try:
            await self._handler(stream)
        except RpcError as error:
            stream.end_response(error)
        else:
            stream.end_response(None)

    def call(self, method: str, metadata: Headers = ()) -> Stream:
        """Start a call, which the caller closes."""
        if self._is_closed:
            raise RpcError(Code.UNAVAILABLE, "the client has disconnected")
        stream_id = self.h2.get_next_available_stream_id()
        pseudo = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "localhost"}
        try:
            self.send_headers(
                stream_id, [*pseudo.items(), _CONTENT_TYPE, ("te", "trailers"), *metadata]
            )
        except H2Error as error:
            raise RpcError(Code.UNAVAILABLE, f"cannot call the client: {error}") from None
        stream = self._streams[stream_id] = Stream(self, stream_id)
        return stream

    def send_headers(self, stream_id: int, headers: Headers, *, is_last: bool = False) -> None:
        """Send headers or trailers."""
        self.h2.send_headers(stream_id, headers, end_stream=is_last)
        self.flush()

    def send_some(self, stream_id: int, data: memoryview) -> int:
        """Send as much of one frame as the peer's window allows; return how much that was."""
        window = self.h2.local_flow_control_window(stream_id)
        size = max(0, min(len(data), window, self.h2.max_outbound_frame_size))
        if size:
            self.h2.send_data(stream_id, bytes(data[:size]))
            self.flush()
        return size

    async def window_opened(self) -> None:
        """Wait until it may be possible to send more."""
        self._window_opened.clear()
        await self._window_opened.wait()

    async def drain(self) -> None:
        """Wait while the peer does not read."""
        await self._writer.drain()

    def acknowledge(self, size_bytes: int, stream_id: int | None) -> None:
        """Let the peer send more on a stream, or on the connection."""
        self.h2.increment_flow_control_window(size_bytes, stream_id)
        self.flush()

    def forget(self, stream_id: int, *, is_reset: bool) -> None:
        """Drop a stream."""
        self._streams.pop(stream_id, None)
        if not is_reset and not self._is_closed:
            with contextlib.suppress(StreamClosedError):  # Both sides have ended it.
                self.h2.reset_stream(stream_id, _CANCEL if self.is_client else 0)
            self.flush()

    def flush(self) -> None:
        """Write what is waiting."""
        data = self.h2.data_to_send()
        if data and not self._writer.is_closing():
            self._writer.write(data)
