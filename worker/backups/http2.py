"""An HTTP/2 server for one run of restic. Flow control bounds what it buffers for each request."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes

from proto.errors import DeniedError
from proto.system.machine import create_socket_pair
from proto.system.waiting import cancel_tasks

_REQUESTS_MAX = 24
"""restic transfers five files at once, beside its locks and listings."""
WINDOW_BYTES = 1 << 20
_FRAME_BYTES = 1 << 18
LISTING_TYPE = "application/vnd.x.restic.rest.v2"

Filter = Callable[[bytes], Iterable[bytes]]
"""Passes on what a client may send."""


class Exchange:
    """A request and its response."""

    def __init__(
        self, state: H2Connection, sink: asyncio.StreamWriter, event: events.RequestReceived
    ) -> None:
        """Begin with the request's headers."""
        self._state, self._sink, self._id = state, sink, event.stream_id
        self.headers = {key.decode("latin-1"): v.decode("latin-1") for key, v in event.headers}
        self.has_responded = False
        self.has_changed = asyncio.Event()
        self._body = bytearray()
        self._is_complete = False

    def add(self, event: events.DataReceived | events.StreamEnded) -> None:
        """Take a piece of the request's body, or its end."""
        if isinstance(event, events.DataReceived):
            self._body += event.data
        else:
            self._is_complete = True
        self.has_changed.set()

    async def _wait(self) -> None:
        self.has_changed.clear()
        await self.has_changed.wait()

    async def read_body(self) -> AsyncIterator[bytes]:
        """Yield the request's body."""
        while self._body or not self._is_complete:
            if not self._body:
                await self._wait()
                continue
            piece, self._body = bytes(self._body), bytearray()
            if not self._is_complete:
                self._state.increment_flow_control_window(len(piece), self._id)
                flush_output(self._state, self._sink)
            yield piece

    def respond(self, status: int, size: int = 0, *headers: tuple[str, str]) -> None:
        """Send the response's headers."""
        self.has_responded = True
        head = [(":status", f"{status:d}"), ("content-length", str(size)), *headers]
        self._state.send_headers(self._id, head)

    async def send(self, data: bytes) -> None:
        """Send a piece of the response's body."""
        state, start = self._state, 0
        while start < len(data):
            window = min(state.local_flow_control_window(self._id), _FRAME_BYTES)
            if window <= 0:
                flush_output(state, self._sink)
                await self._wait()
                continue
            end, step = min(start + window, len(data)), state.max_outbound_frame_size
            for at in range(start, end, step):
                state.send_data(self._id, data[at : min(at + step, end)])
            start = end
            flush_output(state, self._sink)
            await self._sink.drain()
            await asyncio.sleep(0)  # `drain` lets other tasks run only if the socket is full.

    def finish(self) -> None:
        """End the response. A client that is still sending is told to stop."""
        self._state.end_stream(self._id)
        if not self._is_complete:
            self._state.reset_stream(self._id, ErrorCodes.NO_ERROR)
        flush_output(self._state, self._sink)

    def abort(self) -> None:
        """Break the response off."""
        self._state.reset_stream(self._id, ErrorCodes.INTERNAL_ERROR)
        flush_output(self._state, self._sink)


def flush_output(state: H2Connection, sink: asyncio.StreamWriter) -> None:
    """Write what a connection has to send."""
    data = state.data_to_send()
    if not sink.is_closing():
        sink.write(data)


class _Server:
    def __init__(
        self, sink: asyncio.StreamWriter, handle: Callable[[Exchange], Awaitable[None]]
    ) -> None:
        self._sink, self._handle = sink, handle
        self._state = H2Connection(H2Configuration(client_side=False))
        self._open: dict[int, tuple[Exchange, asyncio.Task[None]]] = {}
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def run(self, source: asyncio.StreamReader, requests: Filter) -> None:
        self._state.initiate_connection()
        self._state.update_settings(
            {
                SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
                SettingCodes.MAX_FRAME_SIZE: _FRAME_BYTES,
            }
        )
        self._state.increment_flow_control_window(_REQUESTS_MAX * WINDOW_BYTES)
        reading = asyncio.create_task(self._read(source, requests))
        reading.add_done_callback(self._end)
        try:
            await self._ended
        finally:
            await cancel_tasks([reading, *(task for _, task in self._open.values())])

    def _end(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if self._ended.done():
            return
        if error is None:
            self._ended.set_result(None)
        else:
            self._ended.set_exception(error)

    async def _read(self, source: asyncio.StreamReader, requests: Filter) -> None:
        while data := await source.read(WINDOW_BYTES):
            for piece in requests(data):
                for event in self._state.receive_data(piece):
                    if isinstance(event, events.ConnectionTerminated):
                        return
                    self._dispatch(event)
            flush_output(self._state, self._sink)
            await self._sink.drain()

    def _dispatch(self, event: events.Event) -> None:
        if isinstance(event, events.DataReceived) and event.flow_controlled_length:
            self._state.increment_flow_control_window(event.flow_controlled_length)
        match event:
            case events.RequestReceived():
                self._start(event)
            case events.DataReceived() | events.StreamEnded() if event.stream_id in self._open:
                self._open[event.stream_id][0].add(event)
            case events.StreamReset() if event.stream_id in self._open:
                self._open[event.stream_id][1].cancel()
            case events.WindowUpdated() | events.RemoteSettingsChanged():
                for exchange, _ in self._open.values():
                    exchange.has_changed.set()
            case _:
                pass  # h2 itself answers pings and settings.

    def _start(self, event: events.RequestReceived) -> None:
        if len(self._open) >= _REQUESTS_MAX:
            raise DeniedError("the node has sent too many requests to the backup target at once")
        exchange = Exchange(self._state, self._sink, event)

        async def answer() -> None:
            with contextlib.suppress(StreamClosedError):  # The client has given the request up.
                await self._handle(exchange)

        def forget(task: asyncio.Task[None]) -> None:
            del self._open[event.stream_id]
            if not task.cancelled() and task.exception() is not None:
                self._end(task)

        self._open[event.stream_id] = exchange, (task := asyncio.create_task(answer()))
        task.add_done_callback(forget)


async def serve_requests(
    client: socket.socket,
    handle: Callable[[Exchange], Awaitable[None]],
    requests: Filter = lambda data: (data,),
) -> None:
    """Answer the requests that pass a filter, until the client has gone or `handle` raises."""
    source, sink = await asyncio.open_connection(sock=client.dup(), limit=WINDOW_BYTES)
    try:
        with contextlib.suppress(ConnectionError):
            await _Server(sink, handle).run(source, requests)
    except H2Error as error:
        raise DeniedError("the node has sent invalid HTTP/2 to the backup target") from error
    finally:
        sink.transport.abort()


@contextlib.asynccontextmanager
async def serve_locally(
    serve: Callable[[socket.socket], Awaitable[None]],
) -> AsyncIterator[socket.socket]:
    """Provide a socket whose other end a function serves; afterwards raise its error."""
    client, server = create_socket_pair()

    async def run() -> None:
        try:
            await serve(server)
        finally:
            server.close()

    with client, server:
        serving = asyncio.create_task(run())
        try:
            yield client
        finally:
            await _end_serving(serving)


async def _end_serving(serving: asyncio.Task[None]) -> None:
    await cancel_tasks([serving])
    if not serving.cancelled():
        serving.result()
