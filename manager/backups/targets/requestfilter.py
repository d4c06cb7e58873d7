"""Checks the HTTP/2 requests of restic on their way to the server, and passes them on. Pure.

Source: RFC 9113, sections 3.4, 4.1 and 6.2; restic's manual, "REST Backend".
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple

import hpack

from proto.errors import DeniedError

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEAD_BYTES, _PRIORITY_BYTES = 9, 5
_HEADERS, _CONTINUATION = 0x1, 0x9
_END_HEADERS, _PADDED, _PRIORITY = 0x4, 0x8, 0x20
HEADERS_BYTES_MAX = 16 * 1024
_FILE = rb"/(data|index|locks|snapshots)/[0-9a-f]{64}"
# restic first asks for a file that does not exist, to see whether the server has started.
_READ = rb"(GET|HEAD) /(config|file-[0-9]+|(data|index|keys|locks|snapshots)/([0-9a-f]{64})?)"


class Access(Enum):
    """What a client may do. With `APPEND`, the server refuses to replace or delete data."""

    READ = re.compile(_READ)
    APPEND = re.compile(_READ + rb"|(POST|DELETE) " + _FILE)
    FULL = re.compile(rb"[A-Z]+ /[a-z0-9/?=-]*")


class Piece(NamedTuple):
    """Bytes for the server; `deletes` if they are a request for that."""

    data: bytes | memoryview
    deletes: bool = False


class RequestFilter:
    """The requests of one connection."""

    def __init__(self, access: Access) -> None:
        """Begin before the connection's preface."""
        self._access = access
        self._decoder = hpack.Decoder(HEADERS_BYTES_MAX)
        self._has_begun = False
        self._passing = 0
        self._frame = bytearray()
        self._held = bytearray()
        self._block = bytearray()

    def feed(self, data: bytes | memoryview) -> Iterator[Piece]:
        """Yield what may be passed on. Headers are held until they are complete and allowed.

        Raises:
            DeniedError: a request is malformed or not allowed.
        """
        rest = memoryview(data)
        while rest:
            if self._passing:
                piece, rest = rest[: self._passing], rest[self._passing :]
                self._passing -= len(piece)
                yield Piece(piece)
                continue
            missing = self._count_wanted() - len(self._frame)
            self._frame += rest[:missing]
            rest = rest[missing:]
            if len(self._frame) == self._count_wanted():
                frame, self._frame = bytes(self._frame), bytearray()
                yield from self._take(frame)

    def _count_wanted(self) -> int:
        if not self._has_begun:
            return len(_PREFACE)
        if len(self._frame) < _HEAD_BYTES or self._frame[3] not in {_HEADERS, _CONTINUATION}:
            return _HEAD_BYTES
        size = _HEAD_BYTES + int.from_bytes(self._frame[:3])
        if len(self._held) + size > HEADERS_BYTES_MAX:
            raise _refuse("too large")
        return size

    def _take(self, frame: bytes) -> Iterator[Piece]:
        if not self._has_begun:
            if frame != _PREFACE:
                raise _refuse("not HTTP/2")
            self._has_begun = True
            yield Piece(frame)
            return
        kind, flags = frame[3], frame[4]
        # restic pads nothing, and what is not understood is not passed on.
        if (kind == _CONTINUATION) != bool(self._held) or (kind == _HEADERS and flags & _PADDED):
            raise _refuse("malformed")
        if kind not in {_HEADERS, _CONTINUATION}:
            self._passing = int.from_bytes(frame[:3])
            yield Piece(frame)
            return
        skipped = _PRIORITY_BYTES if kind == _HEADERS and flags & _PRIORITY else 0
        self._held += frame
        self._block += frame[_HEAD_BYTES + skipped :]
        if flags & _END_HEADERS:
            request = self._check(bytes(self._block))
            held, self._held, self._block = bytes(self._held), bytearray(), bytearray()
            yield Piece(held, request.startswith(b"DELETE "))

    def _check(self, block: bytes) -> bytes:
        try:
            headers = list(self._decoder.decode(block, raw=True))
        except hpack.HPACKError:
            raise _refuse("malformed") from None
        words = [
            bytes(value) for key in (b":method", b":path") for name, value in headers if name == key
        ]
        request = b" ".join(words)
        if not self._access.value.fullmatch(request):
            raise _refuse("not allowed")
        return request


def _refuse(reason: str) -> DeniedError:
    return DeniedError(f"the node has sent a request to the backup target that is {reason}")
