"""Stores how far a container's log has been copied.

The file has two slots, which are overwritten in turn. A daemon that is killed during a write
leaves the other slot intact, and a write needs neither a rename nor, usually, free space.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from worker.runtime.logs.jsonlog.lines import MESSAGE_BYTES_MAX, Unfinished

_SLOT_BYTES = 4 * MESSAGE_BYTES_MAX
_HEADER = struct.Struct("<II")  # the length and the CRC-32 of the rest


class Position(msgspec.Struct, frozen=True):
    """A point in conmon's files, and the length of the JSON file that corresponds to it.

    Attributes:
        sequence: counts the writes; the slot with the higher number is the valid one.
        head: the first bytes of conmon's file, the time of its first line; b"" before any.
        inode: that of the file, which identifies it while its beginning is a hole.
        offset: where its next line begins.
        json_bytes: the length of the newest JSON file.
        unfinished: the lines that were read and not yet written.
    """

    sequence: int = 0
    head: bytes = b""
    inode: int = 0
    offset: int = 0
    json_bytes: int = 0
    unfinished: Mapping[str, Unfinished] = {}


def load(path: Path) -> Position:
    """Read the position; that of the beginning if none was stored."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return Position()
    found = [Position()]
    for start in (0, _SLOT_BYTES):
        slot = data[start : start + _SLOT_BYTES].ljust(_HEADER.size, b"\0")
        length, checksum = _HEADER.unpack_from(slot)
        body = slot[_HEADER.size : _HEADER.size + length]
        if body and zlib.crc32(body) == checksum:
            found.append(msgspec.msgpack.decode(body, type=Position))
    return max(found, key=lambda position: position.sequence)


def save(path: Path, position: Position) -> Position:
    """Store a position, and return it with its new sequence number.

    Raises:
        OSError: the disk is full; the former position stays valid.
    """
    position = msgspec.structs.replace(position, sequence=position.sequence + 1)
    body = msgspec.msgpack.encode(position)
    assert _HEADER.size + len(body) <= _SLOT_BYTES
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
        file.seek((position.sequence - 1) % 2 * _SLOT_BYTES)
        file.write(_HEADER.pack(len(body), zlib.crc32(body)) + body)
    return position
