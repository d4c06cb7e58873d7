"""The private connection between the builder process and its daemon.

Each frame is a length and a MessagePack value. The builder calls, and the daemon replies once to
each call, also to a cancelled one. So when a cancelled call returns, the daemon has stopped using
what the call named. Either side learns of the other's death by the end of the connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import structlog

from proto import errors
from proto.channel.frames import Framing
from proto.channel.streams import FrameStream
from proto.errors import SwarmError, UnavailableError
from worker.build.messages import Call
from worker.images.work import to_the_end

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Notify = Callable[[str], None]
Handler = Callable[[Call, Notify], Awaitable[object]]

# The daemon trusts its own child with any length.
_FRAMING = Framing(struct.Struct(">I"), 1 << 32, "builder")
_GONE = "the build was cancelled: the daemon has stopped"


class _Request(msgspec.Struct, frozen=True):
    """A call, or with None the cancellation of the call with this number."""

    number: int
    call: Call | None


class _Response(msgspec.Struct, frozen=True, omit_defaults=True):
    """A note on a call's progress, or its end: a result, or the class and text of an error."""

    number: int
    note: str = ""
    result: bytes = b""
    error: tuple[str, str] | None = None


def _send(frames: FrameStream, message: _Request | _Response) -> None:
    frames.post(msgspec.msgpack.encode(message))


async def _receive[T](frames: FrameStream, kind: type[T]) -> T | None:
    """Return the next message; None at the end of the connection."""
    frame = await frames.receive()
    return None if frame is None else msgspec.msgpack.decode(frame[1], type=kind)


async def serve_calls(connection: socket.socket, handle: Handler) -> None:
    """Answer calls until the connection ends or this is cancelled; then cancel and await them."""
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    frames = FrameStream(reader, writer, _FRAMING)
    running: dict[int, asyncio.Task[object]] = {}

    def begin(number: int, call: Call) -> None:
        async def answer() -> object:
            return await handle(call, lambda note: _send(frames, _Response(number, note=note)))

        running[number] = asyncio.create_task(answer())
        running[number].add_done_callback(
            lambda _: _send(frames, _response(number, running.pop(number)))
        )

    try:
        while request := await _receive(frames, _Request):
            if request.call is not None:
                begin(request.number, request.call)
            elif request.number in running:
                running[request.number].cancel()
    finally:
        writer.close()
        for task in running.values():
            task.cancel()
        await asyncio.gather(*running.values(), return_exceptions=True)


def _response(number: int, task: asyncio.Task[object]) -> _Response:
    error = UnavailableError("the call was cancelled") if task.cancelled() else task.exception()
    if error is None:
        return _Response(number, result=msgspec.msgpack.encode(task.result()))
    if isinstance(error, SwarmError):
        return _Response(number, error=(type(error).__name__, error.message))
    log.error("build_call_failed", exc_info=error)
    return _Response(number, error=("", f"the daemon failed: {errors.reason_of(error)}"))


class HostChannel:
    """The builder's end of the connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Take over the streams; `run` reads the responses."""
        self._frames = FrameStream(reader, writer, _FRAMING)
        self._writer = writer
        self._numbers = itertools.count(1)
        self._waiting: dict[int, tuple[asyncio.Future[_Response], Notify | None]] = {}

    async def run(self) -> None:
        """Deliver responses until the daemon closes the connection, or dies."""
        try:
            while response := await _receive(self._frames, _Response):
                future, notify = self._waiting[response.number]
                if not response.note:
                    del self._waiting[response.number]
                    future.set_result(response)
                elif notify is not None:
                    notify(response.note)
        finally:
            self._writer.close()
            for number, (future, _) in self._waiting.items():
                future.set_result(_Response(number, error=(UnavailableError.__name__, _GONE)))
            self._waiting.clear()

    async def call(self, call: Call, result: Any, notify: Notify | None = None) -> Any:
        """Make a call, and decode its result as the type `result`.

        Raises:
            SwarmError: the call has failed, or the daemon has gone.
        """
        if self._writer.is_closing():
            raise UnavailableError(_GONE)
        number = next(self._numbers)
        future: asyncio.Future[_Response] = asyncio.get_running_loop().create_future()
        self._waiting[number] = (future, notify)
        _send(self._frames, _Request(number, call))
        try:
            response = await asyncio.shield(future)
        except asyncio.CancelledError:
            _send(self._frames, _Request(number, None))
            await to_the_end(asyncio.wait({future}))
            raise
        if response.error is not None:
            kind, message = response.error
            raise errors.make_error(getattr(errors, kind, SwarmError), message, {})
        return msgspec.msgpack.decode(response.result, type=result)

    async def release(self, call: Call) -> None:
        """Make a call that gives something back, even if the caller is cancelled meanwhile.

        A daemon that has gone needs no such call: its successor removes what is left.
        """

        async def attempt() -> None:
            with contextlib.suppress(UnavailableError):
                await self.call(call, None)

        await to_the_end(attempt())
