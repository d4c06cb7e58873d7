"""Sends and receives messages on a socket. It reads nothing ahead, so a raw stream may follow."""

from __future__ import annotations

import asyncio
import socket
import struct

import msgspec

from proto.channel.frames import Framing
from proto.channel.messages import Message
from proto.channel.streams import read_frame, translate_errors
from proto.system.waiting import timeout_without_pauses

SILENCE_SECONDS_MAX = 30.0
"""After this time without a message, the other side counts as lost."""
MESSAGE_BYTES_MAX = 16 * 1024 * 1024
_FRAMING = Framing(struct.Struct(">I"), MESSAGE_BYTES_MAX, "node")


class Channel[T]:
    """One end of a connection; `peer` is what errors call the other."""

    def __init__(self, own: socket.socket, decoder: msgspec.json.Decoder[T], peer: str) -> None:
        """Use a socket that does not block."""
        self._socket = own
        self._decoder = decoder
        self._peer = peer
        self._lost = f"lost the connection to {peer}"
        self._sending = asyncio.Lock()

    async def send(self, message: Message) -> None:
        """Send a message, or raise `UnavailableError`."""
        frame = _FRAMING.encode(msgspec.json.encode(message))
        with translate_errors(self._peer, self._lost):
            async with self._sending:
                await asyncio.get_running_loop().sock_sendall(self._socket, frame)

    async def receive(self) -> T:
        """Return the next message, or raise `UnavailableError`."""
        with translate_errors(self._peer, self._lost):
            async with timeout_without_pauses(SILENCE_SECONDS_MAX):
                _, payload = await read_frame(_FRAMING, self._read)
            return self._decoder.decode(payload)

    async def _read(self, size: int) -> bytes:
        pieces, loop = list[bytes](), asyncio.get_running_loop()
        while size:
            if not (piece := await loop.sock_recv(self._socket, size)):
                raise EOFError
            pieces.append(piece)
            size -= len(piece)
        return b"".join(pieces)
