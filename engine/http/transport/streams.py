"""Sends long responses piece by piece, until the client disconnects or the server stops.

When a client disconnects, aiohttp cancels the request's handler. This closes the iterator that
yields the response, and so ends the work behind it. When the server stops, it ends streams
properly, so that clients see a complete response and not a broken connection.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator

import structlog
from aiohttp import web

from engine.http.transport.frames import error_line, progress_line
from proto.errors import SwarmError
from worker.images.api import ProgressMessage

# How many progress messages of an operation may wait for the client; then the oldest are dropped.
PROGRESS_QUEUED_MAX = 256
# How long a stream may use the event loop before others get their turn.
TURN_SECONDS_MAX = 0.01
# How many bytes are sent in one write, if they are available.
WRITE_BYTES_MIN = 1 << 15

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Streams:
    """The streams that one server is sending."""

    def __init__(self) -> None:
        """Begin without streams."""
        self._tasks: set[asyncio.Task[object]] = set()
        self._is_closing = False

    @property
    def count(self) -> int:
        """The number of streams that are being sent."""
        return len(self._tasks)

    async def send(
        self, request: web.Request, response: web.StreamResponse, chunks: AsyncGenerator[bytes]
    ) -> web.StreamResponse:
        """Send all chunks as a response; the generator is closed in any case."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            if self._is_closing:
                return response
            await response.prepare(request)
            await _write_all(response, chunks)
        except asyncio.CancelledError:
            if not self._is_closing:
                raise
            task.uncancel()
        except ConnectionResetError:
            # The client has disconnected between two chunks, so there is nobody to answer.
            log.debug("stream_abandoned", path=request.path)
        finally:
            self._tasks.discard(task)
            await chunks.aclose()
        return response

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Cancel the present task when the server stops."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            yield
        finally:
            self._tasks.discard(task)

    def close(self) -> None:
        """End all streams."""
        self._is_closing = True
        for task in tuple(self._tasks):
            task.cancel()


class _Gatherer:
    """Combines many small chunks, such as lines of a log, into one write.

    The chunks are sent when there are enough of them, or when the event loop is idle, since the
    source then has to wait for more.
    """

    def __init__(self, response: web.StreamResponse) -> None:
        self._response = response
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._lock = asyncio.Lock()
        self._has_pending = asyncio.Event()

    async def add(self, chunk: bytes) -> None:
        self._pending.append(chunk)
        self._pending_bytes += len(chunk)
        if self._pending_bytes >= WRITE_BYTES_MIN:
            await self.flush()
        else:
            self._has_pending.set()

    async def flush(self) -> None:
        # Only one write runs at a time, so that the source waits for a slow client.
        async with self._lock:
            data = b"".join(self._pending)
            self._pending.clear()
            self._pending_bytes = 0
            if data:
                await self._response.write(data)

    async def flush_when_idle(self) -> None:
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            await self.flush()


async def _write_all(response: web.StreamResponse, chunks: AsyncIterator[bytes]) -> None:
    loop = asyncio.get_running_loop()
    gatherer = _Gatherer(response)
    flushing = asyncio.create_task(gatherer.flush_when_idle())
    turn_end = loop.time() + TURN_SECONDS_MAX
    try:
        async for chunk in chunks:
            await gatherer.add(chunk)
            if flushing.done():
                flushing.result()  # This raises if the client has disconnected.
            # If all chunks are ready and the client reads fast, nothing else here waits.
            if loop.time() >= turn_end:
                await asyncio.sleep(0)
                turn_end = loop.time() + TURN_SECONDS_MAX
        await gatherer.flush()
    finally:
        flushing.cancel()
        await asyncio.gather(flushing, return_exceptions=True)


def _nothing(_: object) -> bytes:
    return b""


async def with_progress[T](
    operation: Callable[[Callable[[ProgressMessage], None]], Awaitable[T]],
    *,
    finish: Callable[[T], bytes] = _nothing,
    held_count: int = 0,
    is_status_fixed: bool = False,
    on_error: Callable[[], None] = lambda: None,
) -> AsyncGenerator[bytes]:
    """Run an operation, and yield its progress and then its result, as lines.

    If the operation fails before the first line, the error is raised, so that the response can have
    an error status. Later errors become the last line. Closing the generator cancels the operation.

    Args:
        operation: the operation. It gets a function that it calls with each progress message, from
            the event loop's thread or others.
        finish: converts the result to lines.
        held_count: how many of the first messages are held back until another one arrives.
        is_status_fixed: whether errors always become a line and are never raised.
        on_error: is called if an error becomes a line.
    """
    steps: asyncio.Queue[ProgressMessage | None] = asyncio.Queue(PROGRESS_QUEUED_MAX)
    loop = asyncio.get_running_loop()

    def put(step: ProgressMessage | None) -> None:
        if steps.full():
            steps.get_nowait()  # Clients can do without some of the progress messages.
        steps.put_nowait(step)

    def show(step: ProgressMessage) -> None:
        loop.call_soon_threadsafe(put, step)

    async def run() -> T:
        return await operation(show)

    task = loop.create_task(run())
    # Messages from just before the end may still be queued in the event loop. Two iterations
    # later they have arrived.
    task.add_done_callback(lambda _: loop.call_soon(put, None))
    held: list[bytes] = []
    has_begun = False
    try:
        while (step := await steps.get()) is not None:
            held.append(progress_line(step))
            if has_begun or len(held) > held_count:
                has_begun = True
                yield b"".join(held)
                held.clear()
        try:
            last = finish(task.result())
        except SwarmError as error:
            if not has_begun and not is_status_fixed:
                raise
            on_error()
            last = error_line(error.message)
        yield b"".join([*held, last])
    finally:
        task.cancel()
        await asyncio.wait([task])
