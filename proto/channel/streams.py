"""Sends and receives frames on asyncio's streams."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator

import msgspec

from proto.channel.frames import Framing
from proto.errors import InvalidError, UnavailableError


async def read_frame(
    framing: Framing, read_exactly: Callable[[int], Awaitable[bytes]]
) -> tuple[list[int], bytes]:
    """Return the fields and the payload of the next frame, or raise `InvalidError` for its size."""
    fields, size = framing.decode_header(await read_exactly(framing.header_bytes))
    return fields, await read_exactly(size)


@contextlib.contextmanager
def translate_errors(peer: str, lost: str) -> Iterator[None]:
    """Turn the failures of a connection into `UnavailableError`; `lost` is the text for its end."""
    try:
        yield
    except (OSError, EOFError) as error:
        raise UnavailableError(lost) from error
    except InvalidError:
        raise UnavailableError(f"{peer} has sent a message that is too large") from None
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise UnavailableError(f"{peer} has sent an invalid message") from None


class FrameStream:
    """One end of a connection."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, framing: Framing
    ) -> None:
        """Use streams that the caller closes."""
        self._reader = reader
        self._writer = writer
        self._framing = framing

    def post(self, payload: bytes, *fields: int) -> None:
        """Send a frame without waiting; nothing happens on a closed connection."""
        if not self._writer.is_closing():
            self._writer.write(self._framing.encode(payload, *fields))

    async def send(self, payload: bytes, *fields: int) -> None:
        """Send a frame, and wait while the other side does not read; may raise `OSError`."""
        if self._writer.is_closing():
            raise ConnectionResetError("Connection lost")
        self.post(payload, *fields)
        await self._writer.drain()

    async def receive(self) -> tuple[list[int], bytes] | None:
        """Like `read_frame`; None when the connection has ended, even within a frame."""
        try:
            return await read_frame(self._framing, self._reader.readexactly)
        except EOFError, ConnectionError:
            return None
