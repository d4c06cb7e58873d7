"""Connects a client with the streams of a container's main process."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Collection

from engine.http.terminals.detachkeys import KeyScanner
from engine.http.transport.frames import frame
from engine.http.transport.takeover import Conversation
from worker.runtime.api import ContainerConsole

_READ_BYTES = 1 << 15
_LOOK_SECONDS = 1.0
# Output is written at once, and only waits for a client that is so far behind.
_AHEAD_BYTES_MAX = 1 << 18


async def while_connected[T](user: Conversation, wanted: Awaitable[T]) -> T | None:
    """Wait for a result, such as a container's start; return None if the client has gone before."""
    waiting = asyncio.ensure_future(wanted)
    try:
        while not waiting.done() and not user.is_over:
            await asyncio.wait({waiting}, timeout=_LOOK_SECONDS)
        return waiting.result() if waiting.done() else None
    finally:
        waiting.cancel()
        # Otherwise asyncio logs each client that leaves as an error that nobody looked at.
        await asyncio.gather(waiting, return_exceptions=True)


class ConsoleStreams:
    """Copies between a client and a container, until one of them has ended or the client leaves."""

    def __init__(
        self,
        console: ContainerConsole,
        user: Conversation,
        *,
        outputs: Collection[str],
        has_input: bool,
        is_terminal: bool,
        detach_keys: bytes,
        has_headers: bool,
    ) -> None:
        """Begin without copying.

        Args:
            console: the connection with the container.
            user: the connection with the client.
            outputs: the streams that the client wants, of `stdout` and `stderr`.
            has_input: whether the client's input goes to the container.
            is_terminal: whether the container has a terminal.
            detach_keys: what a user of a terminal presses to leave it.
            has_headers: whether each piece of output says which stream it is from.
        """
        self._console = console
        self._user = user
        self._outputs = outputs
        self._has_input = has_input
        self._is_terminal = is_terminal
        self._has_headers = has_headers
        self._scanner = KeyScanner(detach_keys) if is_terminal else None

    async def until_over(self) -> None:
        """Return when all output was sent, or the client has gone."""
        tasks = {asyncio.create_task(self._send()), asyncio.create_task(self._until_left())}
        if self._has_input:
            tasks.add(asyncio.create_task(self._receive()))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _send(self) -> None:
        output = self._user.output
        with contextlib.suppress(ConnectionError):
            while True:
                name, data = await self._console.read()
                if not data:
                    return
                if name in self._outputs:
                    await self._user.begun()
                    output.write(frame(name, data) if self._has_headers else data)
                    if output.transport.get_write_buffer_size() > _AHEAD_BYTES_MAX:
                        await output.drain()

    async def _receive(self) -> None:
        """Send the client's input; this only ends if the user leaves the terminal."""
        with contextlib.suppress(ConnectionError):
            while data := await self._user.input.read(_READ_BYTES):
                is_left = False
                if self._scanner is not None:
                    data, is_left = self._scanner.take(data)
                await self._console.write(data)
                if is_left:
                    return
            if not self._is_terminal:
                self._console.end_input()
        await asyncio.Event().wait()

    async def _until_left(self) -> None:
        while not self._user.is_over:  # noqa: ASYNC110 -- nobody tells
            await asyncio.sleep(_LOOK_SECONDS)
