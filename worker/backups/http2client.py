"""An HTTP/2 client for the connection on which the leader serves a repository."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus

from h2 import events
from h2.connection import H2Connection
from h2.exceptions import H2Error, StreamClosedError
from h2.settings import SettingCodes

from proto.errors import RuntimeFailedError
from proto.system.waiting import cancel_tasks
from worker.backups.activity import note_progress
from worker.backups.http2 import WINDOW_BYTES, flush_output

_LOST = "the leader has closed the connection with the backup target"


class Response:
    """A response as it arrives. One that was broken off has the status 500."""

    def __init__(self) -> None:
        """Begin without any."""
        self.status = 0
        self.headers: dict[str, str] = {}
        self.body = bytearray()
        self.is_complete = False


class Client:
    """The requests of one connection; several may be open at a time."""

    def __init__(self, sink: asyncio.StreamWriter) -> None:
        """Greet the server. `listen` must run while the client is used."""
        self._sink, self._state = sink, H2Connection()
        self._open: dict[int, Response] = {}
        self._has_changed = asyncio.Event()
        self._is_closed = False
        self._state.initiate_connection()
        self._state.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._state.increment_flow_control_window(WINDOW_BYTES)

    async def listen(self, source: asyncio.StreamReader) -> None:
        """Take what the server sends, until the connection ends; requests then fail."""
        try:
            with contextlib.suppress(ConnectionError, H2Error):
                while data := await source.read(WINDOW_BYTES):
                    for event in self._state.receive_data(data):
                        self._dispatch(event)
                    flush_output(self._state, self._sink)
                    self._has_changed.set()
        finally:
            self._is_closed = True
            self._has_changed.set()

    def _dispatch(self, event: events.Event) -> None:
        if isinstance(event, events.DataReceived):
            self._state.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        match event:
            case events.ResponseReceived() if response := self._open.get(event.stream_id):
                response.headers = {k.decode(): v.decode() for k, v in event.headers}
                response.status = int(response.headers[":status"])
            case events.DataReceived() if response := self._open.get(event.stream_id):
                response.body += event.data
                note_progress()
            case events.StreamEnded() if response := self._open.get(event.stream_id):
                response.is_complete = True
            case events.StreamReset() if response := self._open.get(event.stream_id):
                if not response.is_complete:
                    response.status, response.is_complete = HTTPStatus.INTERNAL_SERVER_ERROR, True
            case _:
                pass  # h2 itself answers pings and settings, and counts the windows.

    async def _wait(self) -> None:
        if self._is_closed:
            raise RuntimeFailedError(_LOST)
        flush_output(self._state, self._sink)
        self._has_changed.clear()
        await self._has_changed.wait()

    async def request(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str],
        body: AsyncIterator[bytes] | None = None,
    ) -> Response:
        """Return the whole response, or raise `RuntimeFailedError` if the connection has ended."""
        if self._is_closed:
            raise RuntimeFailedError(_LOST)
        stream = self._state.get_next_available_stream_id()
        response = self._open[stream] = Response()
        head = {":method": method, ":path": path, ":scheme": "http", ":authority": "localhost"}
        try:
            self._state.send_headers(stream, [*head.items(), *headers.items()], body is None)
            if body is not None:
                with contextlib.suppress(StreamClosedError):  # The response has come early.
                    async for piece in body:
                        await self._send(stream, piece, response)
                    self._state.end_stream(stream)
            while not response.is_complete:
                await self._wait()
        except (ConnectionError, H2Error) as error:
            raise RuntimeFailedError(_LOST) from error
        finally:
            del self._open[stream]
        return response

    async def _send(self, stream: int, data: bytes, response: Response) -> None:
        state, start = self._state, 0
        while start < len(data):
            if response.is_complete:
                raise StreamClosedError(stream)
            size = min(state.local_flow_control_window(stream), state.max_outbound_frame_size)
            if size <= 0:
                await self._wait()
                continue
            state.send_data(stream, data[start : start + size])
            start += size
            flush_output(state, self._sink)
            await self._sink.drain()
            note_progress()


@contextlib.asynccontextmanager
async def open_client(repository: socket.socket) -> AsyncIterator[Client]:
    """Speak HTTP/2 on a socket during a block, and then shut it down."""
    source, sink = await asyncio.open_connection(sock=repository.dup(), limit=WINDOW_BYTES)
    client = Client(sink)
    listening = asyncio.create_task(client.listen(source))
    try:
        yield client
    finally:
        with contextlib.suppress(OSError):  # The leader may have done that.
            repository.shutdown(socket.SHUT_RDWR)
        sink.transport.abort()
        await cancel_tasks([listening])
