"""Positions and files of PostgreSQL's write-ahead log. A position counts its bytes (LSN). Pure.

Source: PostgreSQL 13 to 18, `xlog_internal.h`, `xlogrecord.h` and `pg_control.h`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

WAL_FOLDER, CONTROL_FILE = "pg_wal", "global/pg_control"
_PAGE_BYTES, _BLOCK_BYTES = 8192, 4096
_PAGE_HEADER_BYTES, SEGMENT_HEADER_BYTES = 24, 40
_TAIL_BYTES = 64 << 10
_CONTROL = struct.Struct("=Q8xI12xQ8xI")
CONTROL_BYTES = _CONTROL.size
_SHUT_DOWN = 1


class Shutdown(NamedTuple):
    """Where the log of a server ends that was stopped in an orderly way."""

    system_id: int
    timeline: int
    position: int


def parse_shutdown(control: bytes) -> Shutdown | None:
    """Read the start of `CONTROL_FILE`; None if the server runs or has crashed."""
    if len(control) != CONTROL_BYTES:
        return None
    system_id, state, checkpoint, timeline = _CONTROL.unpack(control)
    return Shutdown(system_id, timeline, checkpoint) if state == _SHUT_DOWN else None


def name_segment(timeline: int, position: int, segment_bytes: int) -> str:
    """Return the name of the file that has a position."""
    high, low = divmod(position, 1 << 32)
    return f"{timeline:08X}{high:08X}{low // segment_bytes:08X}"


def find_segment_start(end: int, segment_bytes: int) -> int:
    """Return the start of the segment that has the last byte before a position."""
    return (end - 1) // segment_bytes * segment_bytes


def find_tail_start(end: int, segment_bytes: int) -> int:
    """Return the start of the bytes before a position that tell two histories apart.

    They are in one segment. A segment that was closed early ends with zeros, so all of it counts.
    """
    start = find_segment_start(end, segment_bytes)
    return max(start, end - _TAIL_BYTES) if end % segment_bytes else start


def split_range(start: int, end: int, step: int) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of the parts of a range, which is cut at multiples of `step`."""
    while start < end:
        yield start, (start := min(end, (start // step + 1) * step))


def find_difference(own: bytes, stored: bytes) -> int | None:
    """Return the offset of the first stored byte that a copy of a segment lacks."""
    if own.startswith(stored):
        return None
    for start, end in split_range(0, len(stored), _BLOCK_BYTES):
        if own[start:end] != stored[start:end]:
            return next(i for i in range(start, end) if own[i : i + 1] != stored[i : i + 1])
    raise AssertionError


def is_end_of_log(own: bytes, offset: int) -> bool:
    """Tell whether the log in some blocks may end where they first differ from a longer log.

    A written block has zeros there, perhaps before the record of a faster session. A later block
    may have the data of an earlier segment.
    """
    return offset % _BLOCK_BYTES < _PAGE_HEADER_BYTES or not any(own[offset : offset + 1])


def has_replayed(reached: int, end: int, segment_bytes: int, read: Callable[[int], bytes]) -> bool:
    """Tell whether a log has no whole record after `reached`. It may end inside of one.

    `read` returns the four bytes at a position.
    """

    def skip_header(position: int) -> int:
        if position % _PAGE_BYTES:
            return position
        return position + (_PAGE_HEADER_BYTES if position % segment_bytes else SEGMENT_HEADER_BYTES)

    position = skip_header(reached)
    if position >= end:
        return True
    (left,) = struct.unpack("=I", read(position))
    while left and position <= end:
        position = skip_header(position)
        step = min(left, _PAGE_BYTES - position % _PAGE_BYTES)
        position, left = position + step, left - step
    return position > end
