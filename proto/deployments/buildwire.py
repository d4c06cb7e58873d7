"""The frames between `swarm build`, the daemon and the builder process. Pure.

A frame has a kind, a channel and a payload. Either side numbers the calls that it opens, and all
frames of a call have that number as their channel. `engine/build/README.md` lists the calls.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Any, NamedTuple

from proto.channel.frames import Framing
from proto.errors import InvalidError

HEADER = struct.Struct("!BII")
"""The kind, the channel and the length of the payload."""
PAYLOAD_BYTES_MAX = 16 * 1024 * 1024
FRAMING = Framing(HEADER, PAYLOAD_BYTES_MAX, "build")
DOCKERFILE_BYTES_MAX = 2 << 20
SECRET_BYTES_MAX = 1 << 20
LINKS_MAX = 40
"""How many links are followed in one path of a context, as in Linux."""
PIECE_BYTES = 256 * 1024
"""The amount of file content at which a sender ends a frame."""

MTIME_NS_MAX = 9_000_000_000 * 10**9
"""Times further from 1970 are clamped to this, since an entry has 64 bits for them."""

type FileEntry = tuple[str, int, int, int, str, int]
"""A context's path, `st_mode`, size, modification time in nanoseconds, link target and stamp.

The stamp is any number that changes whenever the content does; 0 if the sender has none.
"""
UNSTABLE = -1
"""The stamp of a file that may change without a visible difference, and is always sent."""
GONE = 1 << 31
"""Is added to the position in an empty piece if the file was removed after it had been listed."""

_PIECE = struct.Struct("!II")
_COMPRESSED = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd")


class Kind(IntEnum):
    """What a frame carries. The payload of `DATA` depends on the call; the others are JSON."""

    CALL = 1
    REPLY = 2
    DATA = 3
    END = 4
    ERROR = 5
    EVENTS = 6
    RESULT = 7


class Frame(NamedTuple):
    """A received frame."""

    kind: int
    channel: int
    payload: bytes

    def json(self) -> Any:
        """Decode the payload. Python's own decoder keeps file names that are not UTF-8."""
        try:
            return json.loads(self.payload)
        except ValueError, RecursionError:
            raise InvalidError("a message of the build protocol is not valid JSON") from None


def is_archive(start: bytes) -> bool:
    """Tell by its first 512 bytes whether a context is an archive, and not a Dockerfile."""
    return start.startswith(_COMPRESSED) or start[257:262] == b"ustar"


def encode_frame(kind: Kind, channel: int = 0, payload: bytes = b"") -> bytes:
    """Return a frame as it is sent."""
    return FRAMING.encode(payload, kind, channel)


def encode_json(value: object) -> bytes:
    """Return a JSON payload."""
    return json.dumps(value, separators=(",", ":")).encode()


def decode_header(header: bytes) -> tuple[int, int, int]:
    """Return the kind, the channel and the payload's length, which is checked."""
    (kind, channel), size = FRAMING.decode_header(header)
    return kind, channel, size


def encode_piece(index: int, data: bytes) -> bytes:
    """Return a piece of the file with this position in the listing; an empty one ends the file."""
    return _PIECE.pack(index, len(data)) + data


def decode_pieces(payload: bytes) -> Iterator[tuple[int, bytes]]:
    """Split a payload into what `encode_piece` has written."""
    offset = 0
    while offset + _PIECE.size <= len(payload):
        index, size = _PIECE.unpack_from(payload, offset)
        offset += _PIECE.size + size
        if offset <= len(payload):
            yield index, payload[offset - size : offset]
    if offset != len(payload):
        raise InvalidError("a message with files of the build context is truncated")
