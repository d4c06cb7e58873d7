"""Splits a stream of bytes into frames. Pure."""

from __future__ import annotations

import struct

from proto.errors import InvalidError


class Framing:
    """The format of a protocol's frames: a header of integers, and a payload.

    The header's last integer is the payload's length; the others are the frame's `fields`.
    """

    def __init__(self, header: struct.Struct, bytes_max: int, protocol: str) -> None:
        """Accept payloads of up to `bytes_max`; errors name the `protocol`."""
        self.header_bytes = header.size
        self._header = header
        self._bytes_max = bytes_max
        self._protocol = protocol

    def encode(self, payload: bytes, *fields: int) -> bytes:
        """Return a frame as it is sent."""
        return self._header.pack(*fields, len(payload)) + payload

    def decode_header(self, data: bytes | bytearray) -> tuple[list[int], int]:
        """Return the fields and the payload's length, from the start of a frame.

        Raises:
            InvalidError: the payload is too large.
        """
        *fields, size = self._header.unpack_from(data)
        if size > self._bytes_max:
            raise InvalidError(
                f"a message of the {self._protocol} protocol exceeds {self._bytes_max} bytes"
            )
        return fields, size

    def take(self, received: bytearray) -> tuple[list[int], bytes] | None:
        """Remove the first frame from a buffer, and return it; None if it is incomplete."""
        if len(received) < self.header_bytes:
            return None
        fields, size = self.decode_header(received)
        if len(received) < (end := self.header_bytes + size):
            return None
        payload = bytes(memoryview(received)[self.header_bytes : end])
        del received[:end]
        return fields, payload
