"""What `swarm run` and the daemon say to each other. Pure.

Both directions of a run's connection have Docker's frames: a kind, three zeros and a length. The
client's input is acknowledged, so that it never fills the connection and holds up the heartbeats.
"""

from __future__ import annotations

import struct
from enum import IntEnum

from proto.errors import InvalidError

RUNS_PATH = "/runs/v1"
HEARTBEAT_SECONDS = 3.0
SILENCE_SECONDS_MAX = 30.0
"""After so long without a frame, each side gives the other up. So long a node awaits the client."""
INPUT_FRAMES_MAX = 16
"""How many frames of input may be without their acknowledgement."""
FRAME_BYTES_MAX = 1 << 18
SIZE = struct.Struct(">HH")
"""The rows and columns of a terminal."""

_HEADER = struct.Struct(">BxxxI")


class Frame(IntEnum):
    """The kinds of frames. Empty `INPUT` ends the input, and `EXIT` has the code as text."""

    INPUT = 0
    STDOUT = 1
    STDERR = 2
    ERROR = 3
    HEARTBEAT = 4
    RESIZE = 5
    ACKNOWLEDGEMENT = 6
    EXIT = 7


def encode_frame(kind: Frame, data: bytes = b"") -> bytes:
    """Return a frame."""
    return _HEADER.pack(kind, len(data)) + data


class FrameDecoder:
    """Splits what arrives into frames."""

    def __init__(self) -> None:
        """Begin before a frame."""
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Return the frames that are complete now, each after its kind.

        Raises:
            InvalidError: one is too large.
        """
        buffer, frames = self._buffer, []
        buffer += data
        while len(buffer) >= _HEADER.size:
            kind, size = _HEADER.unpack_from(buffer)
            if size > FRAME_BYTES_MAX:
                raise InvalidError(f"a frame has {size} bytes; the limit is {FRAME_BYTES_MAX}")
            if len(buffer) < (end := _HEADER.size + size):
                break
            frames.append((kind, bytes(buffer[_HEADER.size : end])))
            del buffer[:end]
        return frames
