"""Sends and receives messages on a socket. It reads nothing ahead, so a raw stream may follow."""

from __future__ import annotations

import asyncio
import socket
import struct
from typing import Generic, TypeVar

import msgspec

from proto.errors import UnavailableError
from proto.system.waiting import timeout_without_pauses
from worker.backups.messages import Message

T = TypeVar("T")

SILENCE_SECONDS_MAX = 30.0
"""After this time without a message, the other side counts as lost."""
MESSAGE_BYTES_MAX = 16 * 1024 * 1024
_LENGTH = struct.Struct(">I")


class Channel(Generic[T]):
    """One end of a connection; `peer` is what errors call the other."""

    def __init__(self, own: socket.socket, decoder: msgspec.json.Decoder[T], peer: str) -> None:
        """Use a socket that does not block."""
        self._socket = own
        self._decoder = decoder
        self._peer = peer
        self._sending = asyncio.Lock()

    async def send(self, message: Message) -> None:
        """Send a message, or raise `UnavailableError`."""
        data = msgspec.json.encode(message)
        try:
            async with self._sending:
                loop = asyncio.get_running_loop()
                await loop.sock_sendall(self._socket, _LENGTH.pack(len(data)) + data)
        except OSError as error:
            raise self._lost() from error

    async def receive(self) -> T:
        """Return the next message, or raise `UnavailableError`."""
        try:
            async with timeout_without_pauses(SILENCE_SECONDS_MAX):
                (size,) = _LENGTH.unpack(await self._read(_LENGTH.size))
                if size > MESSAGE_BYTES_MAX:
                    raise UnavailableError(f"{self._peer} has sent a message that is too large")
                return self._decoder.decode(await self._read(size))
        except OSError as error:
            raise self._lost() from error
        except msgspec.DecodeError:
            raise UnavailableError(f"{self._peer} has sent an invalid message") from None

    async def _read(self, size: int) -> bytearray:
        data, loop = bytearray(), asyncio.get_running_loop()
        while len(data) < size:
            if not (piece := await loop.sock_recv(self._socket, size - len(data))):
                raise self._lost()
            data += piece
        return data

    def _lost(self) -> UnavailableError:
        return UnavailableError(f"lost the connection to {self._peer}")
