"""Copies between the client of `swarm run` and its task; see `proto.services.runwire`."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from engine.http.transport.takeover import Conversation
from proto.errors import InvalidError
from proto.services.runwire import (
    INPUT_FRAMES_MAX,
    SILENCE_SECONDS_MAX,
    SIZE,
    Frame,
    FrameDecoder,
    encode_frame,
)
from proto.system.waiting import until_first

if TYPE_CHECKING:
    from worker.execution.runs import RunSession

_READ_BYTES = 1 << 16


class RunStreams:
    """One connection, which lasts until the process has ended or the client is gone."""

    def __init__(self, session: RunSession, user: Conversation) -> None:
        """Begin without copying."""
        self._session, self._user = session, user
        self._input = asyncio.Queue[bytes](INPUT_FRAMES_MAX)

    async def until_over(self) -> None:
        """Let the process start, and return when its outcome is sent or the client is gone."""
        self._session.has_client.set()
        try:
            await until_first(self._send_output(), self._receive(), self._feed())
        except OSError, InvalidError, asyncio.QueueFull:
            # The client is silent or breaks the protocol, so it would not read the rest either.
            self._user.output.transport.abort()

    async def _send(self, kind: Frame, data: bytes = b"") -> None:
        self._user.output.write(encode_frame(kind, data))
        await self._user.output.drain()

    async def _send_output(self) -> None:
        copying = asyncio.ensure_future(self._copy())
        try:
            outcome = await asyncio.shield(self._session.outcome)
            if isinstance(outcome, int):
                await copying
        finally:
            copying.cancel()
            await asyncio.gather(copying, return_exceptions=True)
        kind = Frame.EXIT if isinstance(outcome, int) else Frame.ERROR
        await self._send(kind, str(outcome).encode())

    async def _copy(self) -> None:
        while (piece := await self._session.console.read())[1]:
            await self._send(Frame.STDERR if piece[0] == "stderr" else Frame.STDOUT, piece[1])

    async def _receive(self) -> None:
        decoder, user = FrameDecoder(), self._user
        while data := await asyncio.wait_for(user.input.read(_READ_BYTES), SILENCE_SECONDS_MAX):
            for kind, content in decoder.feed(data):
                if kind == Frame.INPUT:
                    self._input.put_nowait(content)
                elif kind == Frame.RESIZE and len(content) == SIZE.size:
                    await self._session.resize(*SIZE.unpack(content))
                elif not user.output.transport.get_write_buffer_size():
                    user.output.write(encode_frame(Frame.HEARTBEAT))
        raise ConnectionResetError

    async def _feed(self) -> None:
        console = self._session.console
        while data := await self._input.get():
            await console.write(data)
            await self._send(Frame.ACKNOWLEDGEMENT)
        console.end_input()
        await asyncio.Event().wait()
