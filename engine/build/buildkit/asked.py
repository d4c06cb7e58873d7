"""Finds the image names that a client asks for on a gRPC connection. Pure.

A manager that relays `POST /grpc` passes the client's data on as it is. It reads along here, so
that the building node can publish no other names. Only the first message of each call is read, and
no headers: nothing that a client sends in another call looks like an exporter with a name.
"""

from __future__ import annotations

import struct

from google.protobuf.message import DecodeError

from proto.v1 import buildkit_pb2 as pb

PENDING_BYTES_MAX = 16 * 1024 * 1024
"""How much is kept of incomplete messages, and of names. Beyond that, no more names are noted."""

# Source: RFC 9113, sections 3.4, 4.1 and 6.1; gRPC over HTTP/2, "Length-Prefixed-Message".
_PREFACE_BYTES = 24
_FRAME = struct.Struct(">3sBBI")
_MESSAGE = struct.Struct(">BI")
_DATA, _RST_STREAM = 0, 3
_END_STREAM, _PADDED = 0x1, 0x8
_STREAM_BYTES = 256


class AskedNames:
    """The names in the requests to build that a client has sent so far."""

    def __init__(self) -> None:
        """Begin before the client's first byte."""
        self.names: set[str] = set()
        self._skipped = _PREFACE_BYTES
        self._unread = bytearray()
        # The beginning of each open call's first message; None after that message.
        self._streams: dict[int, bytearray | None] = {}
        self._kept_bytes = 0

    def feed(self, data: bytes) -> None:
        """Read the next piece of the client's data."""
        if self._kept_bytes > PENDING_BYTES_MAX:
            return
        skipped = min(self._skipped, len(data))
        self._skipped -= skipped
        unread, start = self._unread, 0
        unread += data[skipped:]
        while len(unread) - start >= _FRAME.size and self._kept_bytes <= PENDING_BYTES_MAX:
            length, kind, flags, stream = _FRAME.unpack_from(unread, start)
            end = start + _FRAME.size + int.from_bytes(length)
            if end > len(unread):
                break
            if kind == _DATA and self._streams.get(stream, b"") is not None:
                payload = unread[start + _FRAME.size : end]
                is_padded = flags & _PADDED and payload
                self._add(stream, payload[1 : len(payload) - payload[0]] if is_padded else payload)
            is_last = kind == _RST_STREAM or (kind == _DATA and flags & _END_STREAM)
            if is_last and stream in self._streams:
                self._kept_bytes -= _STREAM_BYTES + len(self._streams.pop(stream) or b"")
            start = end
        del unread[:start]

    def _add(self, stream: int, payload: bytearray) -> None:
        self._kept_bytes += len(payload) + (0 if stream in self._streams else _STREAM_BYTES)
        message = self._streams.setdefault(stream, bytearray())
        assert message is not None
        message += payload
        if len(message) < _MESSAGE.size:
            return
        end = _MESSAGE.size + _MESSAGE.unpack_from(message)[1]
        if len(message) >= end:
            self._streams[stream] = None
            new = _names_in(bytes(message[_MESSAGE.size : end])) - self.names
            self.names |= new
            self._kept_bytes += sum(len(name) + _STREAM_BYTES for name in new) - len(message)


def _names_in(message: bytes) -> set[str]:
    try:
        solve = pb.SolveRequest.FromString(message)
    except DecodeError:
        return set()  # It is a message of another call.
    exporters = (solve.exporter_attributes, *(entry.attributes for entry in solve.exporters))
    return {name for given in exporters for name in given.get("name", "").split(",") if name}
