"""Runs blocking functions in threads, and stops them when their caller is cancelled.

A thread cannot be cancelled from outside. So each function gets a `threading.Event`, which it
checks between chunks of data (`Watched` does this at every read), and then raises `StoppedError`.
The caller waits until the thread has ended, because only then may the files that it writes be
removed. This module also converts errors of the operating system to messages for users.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Executor, ThreadPoolExecutor
from pathlib import Path
from typing import Protocol

import structlog

from proto.errors import ResourceExhaustedError, RuntimeFailedError, SwarmError, reason_of
from worker.diskspace import FULL_ERRNOS, explain_space

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CHUNK_BYTES = 256 * 1024
_POLL_SECONDS = 0.1


class StoppedError(Exception):
    """The caller was cancelled. This error does not leave the package."""


class Reader(Protocol):
    """A source of bytes."""

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""


class Watched:
    """A reader that can be stopped, and that reports its progress."""

    def __init__(
        self,
        source: Reader,
        stop: threading.Event,
        report: Callable[[int], None] | None = None,
    ) -> None:
        """Create a reader of `source`; `report` is called with the number of bytes read so far."""
        self._source = source
        self._stop = stop
        self._report = report
        self._count = 0

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""
        if self._stop.is_set():
            raise StoppedError
        data = self._source.read(size)
        self._count += len(data)
        if self._report is not None:
            self._report(self._count)
        return data


class StreamReader:
    """Lets a thread read an asynchronous stream, which belongs to the event loop."""

    def __init__(
        self,
        stream: AsyncIterator[bytes],
        loop: asyncio.AbstractEventLoop,
        stop: threading.Event,
    ) -> None:
        """Create a reader of `stream`, which belongs to `loop`."""
        self._stream = stream
        self._loop = loop
        self._stop = stop
        self._rest = memoryview(b"")

    def read(self, size: int, /) -> bytes:
        """Return 1 to `size` bytes, or b"" at the end."""
        if not self._rest:
            self._rest = memoryview(self._fetch())
        data = bytes(self._rest[:size])
        self._rest = self._rest[size:]
        return data

    def _fetch(self) -> bytes:
        future = asyncio.run_coroutine_threadsafe(self._gather(), self._loop)
        while True:
            try:
                return future.result(timeout=_POLL_SECONDS)
            except TimeoutError:
                if future.done():
                    # The data has arrived since the poll ended, or the stream itself has timed out.
                    return future.result()
                if self._stop.is_set():
                    future.cancel()
                    raise StoppedError from None

    async def _gather(self) -> bytes:
        """Combine small chunks into one, since each switch between threads takes time."""
        chunks: list[bytes] = []
        count = 0
        while count < CHUNK_BYTES:
            try:
                chunk = await anext(self._stream)
            except StopAsyncIteration:
                break
            chunks.append(chunk)
            count += len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)


async def in_thread[T](
    function: Callable[[threading.Event], T], where: Path, threads: Executor | None = None
) -> T:
    """Run `function` in a thread, and wait until it has ended, even if the caller is cancelled.

    Args:
        function: the function. It gets the event that tells it to stop.
        where: the directory to which it writes; errors name it.
        threads: the threads to use; by default those of the event loop.

    Raises:
        ResourceExhaustedError: the disk is full.
        RuntimeFailedError: the operating system has reported another error.
    """
    stop = threading.Event()
    loop = asyncio.get_running_loop()
    future = loop.run_in_executor(threads, _translated, function, stop, where)
    try:
        return await await_shielded(future)
    except asyncio.CancelledError:
        stop.set()
        await _settled(future)
        raise


async def in_own_thread[T](function: Callable[[threading.Event], T], where: Path) -> T:
    """Like `in_thread`, for a function that waits for a client, and so must not occupy the pool."""
    threads = ThreadPoolExecutor(1, "upload")
    try:
        return await in_thread(function, where, threads)
    finally:
        threads.shutdown(wait=False)


async def await_shielded[T](future: asyncio.Future[T]) -> T:
    """Wait for work that a cancellation does not stop; the caller then has to collect its error."""
    await asyncio.wait({future})
    return future.result()


async def to_the_end[T](steps: Coroutine[object, object, T]) -> T:
    """Run steps that must not be interrupted; a cancellation takes effect when they are done."""
    task = asyncio.ensure_future(steps)
    try:
        return await await_shielded(task)
    except asyncio.CancelledError:
        await _settled(task)
        raise


async def _settled[T](future: asyncio.Future[T]) -> None:
    """Wait until a stopped thread has ended, even if the caller is cancelled again."""
    while not future.done():
        try:
            await asyncio.wait({future})
        except asyncio.CancelledError:
            # The caller is being cancelled already, and raises this when the thread has ended.
            continue
    error = None if future.cancelled() else future.exception()
    if error is not None and not isinstance(error, StoppedError):
        log.warning("cancelled_work_failed", error=reason_of(error))


def _translated[T](
    function: Callable[[threading.Event], T], stop: threading.Event, where: Path
) -> T:
    try:
        return function(stop)
    except SwarmError, ConnectionError, TimeoutError:
        raise
    except OSError as error:
        raise sentence_of(error, where) from error
    finally:
        # This also stops a helper thread that is still waiting in a reader.
        stop.set()


def sentence_of(error: OSError, where: Path) -> SwarmError:
    """Convert an error of the operating system to an error that names the directory."""
    if error.errno in FULL_ERRNOS:
        return ResourceExhaustedError(
            f"no space left on device: {where} is full; remove unused images (docker image prune) "
            f"or use a larger disk; {explain_space(where)}"
        )
    file = error.filename if error.filename is not None else where
    name = file.decode(errors="replace") if isinstance(file, bytes) else str(file)
    return RuntimeFailedError(f"the image store cannot access {name}: {error.strerror or error}")
