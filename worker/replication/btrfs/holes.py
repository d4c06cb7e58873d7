"""Rewrites a stream of `btrfs send`, so that it punches holes where it would write zeros. Pure.

Version 1 of the stream, which all nodes can send, has zeros for a punched hole. So a standby would
need space that the owner has freed. `btrfs receive` accepts version 2's command for fallocate(2)
in any stream. All other commands pass unchanged, and `btrfs receive` validates them.

Source: btrfs-progs, "Send stream format".
"""

from __future__ import annotations

import re
import struct
from typing import NamedTuple

from proto.errors import RuntimeFailedError

_START = b"btrfs-stream\0\1\0\0\0"
_COMMAND, _ATTRIBUTE = struct.Struct("<IHI"), struct.Struct("<HH")
_AFTER_PATH = struct.Struct("<HHQHH")
_WRITE, _FALLOCATE = 15, 23
_SIZE, _PATH, _OFFSET, _DATA, _MODE = 4, 15, 18, 19, 25
_PUNCH_HOLE_KEEP_SIZE = 3
_COMMAND_BYTES_MAX = 1 << 16
_HOLE_BYTES_MIN = 4096
_OFFSET_MAX = 1 << 63
_ZEROS = bytes(_COMMAND_BYTES_MAX)
_CRC32C_POLYNOMIAL = 0x82F63B78


class _Write(NamedTuple):
    path: bytes
    start: int
    end: int
    is_hole: bool


def can_punch(version: str) -> bool:
    """Tell from `btrfs --version` whether it knows the command; older ones skip it silently."""
    found = re.search(r"v(\d+)\.(\d+)", version)
    return found is not None and (int(found[1]), int(found[2])) >= (6, 0)


class HoleFilter:
    """Rewrites one stream, which may be cut into pieces anywhere."""

    def __init__(self) -> None:
        """Begin at the start of a stream."""
        self._rest = b""
        self._has_started = False
        self._hole: _Write | None = None

    def feed(self, piece: bytes) -> bytes:
        """Take the next piece, and return what can be passed on."""
        data, position = memoryview(self._rest + piece), 0
        output: list[bytes | memoryview] = []
        if not self._has_started and len(data) >= len(_START):
            if data[: len(_START)] != _START:
                raise RuntimeFailedError("the snapshot's stream has an unknown format")
            self._has_started, position = True, len(_START)
            output.append(_START)
        while self._has_started and position + _COMMAND.size <= len(data):
            length, kind, _ = _COMMAND.unpack_from(data, position)
            if length > _COMMAND_BYTES_MAX:
                raise RuntimeFailedError("the snapshot's stream has a command that is too long")
            if (end := position + _COMMAND.size + length) > len(data):
                break
            write = _parse_write(data[end - length : end]) if kind == _WRITE else None
            output.append(self._advance(write))
            if write is None or not write.is_hole:
                output.append(data[position:end])
            position = end
        self._rest = bytes(data[position:])
        return b"".join(output)

    def finish(self) -> bytes:
        """Return what is left at the end, which is nothing if the stream is whole."""
        return self._advance(None) + self._rest

    def _advance(self, write: _Write | None) -> bytes:
        """Note the next command; return the commands for the hole that ends before it."""
        hole, self._hole = self._hole, write if write and write.is_hole else None
        if hole is None:
            return b""
        if write is None or write.path != hole.path or write.start < hole.end:
            # The zeros may have been what gives the file its size, which a hole does not change.
            last = {_PATH: hole.path, _OFFSET: struct.pack("<Q", hole.end - 1), _DATA: b"\0"}
            return _encode_command(_WRITE, last) + _encode_hole(hole)
        if write.is_hole and write.start == hole.end:
            self._hole = hole._replace(end=write.end)
            return b""
        return _encode_hole(hole)


def _parse_write(body: memoryview) -> _Write | None:
    """Return None unless the command has data, and its attributes in the kernel's order."""
    if len(body) < _ATTRIBUTE.size:
        return None
    first, path_bytes = _ATTRIBUTE.unpack_from(body)
    path_end = _ATTRIBUTE.size + path_bytes
    if not (data := body[path_end + _AFTER_PATH.size :]):
        return None
    second, offset_bytes, start, third, length = _AFTER_PATH.unpack_from(body, path_end)
    if (first, second, offset_bytes, third, length) != (_PATH, _OFFSET, 8, _DATA, len(data)):
        return None
    is_hole = length >= _HOLE_BYTES_MIN and start < _OFFSET_MAX and _ZEROS.startswith(data)
    return _Write(bytes(body[_ATTRIBUTE.size : path_end]), start, start + length, is_hole)


def _encode_hole(hole: _Write) -> bytes:
    attributes = {
        _PATH: hole.path,
        _MODE: struct.pack("<I", _PUNCH_HOLE_KEEP_SIZE),
        _OFFSET: struct.pack("<Q", hole.start),
        _SIZE: struct.pack("<Q", hole.end - hole.start),
    }
    return _encode_command(_FALLOCATE, attributes)


def _encode_command(kind: int, attributes: dict[int, bytes]) -> bytes:
    body = b"".join(_ATTRIBUTE.pack(key, len(value)) + value for key, value in attributes.items())
    checksum = 0
    for byte in _COMMAND.pack(len(body), kind, 0) + body:
        checksum = _REMAINDERS[(checksum ^ byte) & 0xFF] ^ (checksum >> 8)
    return _COMMAND.pack(len(body), kind, checksum) + body


def _compute_remainder(value: int) -> int:
    for _ in range(8):
        value = (value >> 1) ^ (_CRC32C_POLYNOMIAL if value & 1 else 0)
    return value


_REMAINDERS = tuple(map(_compute_remainder, range(256)))
