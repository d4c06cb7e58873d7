"""Stores the modification times of a layer's directories until all their entries exist.

A layer may have millions of directories, so most of the list is kept in a temporary file.
"""

from __future__ import annotations

import struct
import tempfile
from collections.abc import Iterator
from pathlib import Path

_MEMORY_BYTES_MAX = 1 << 20
_HEAD = struct.Struct("=qH")


class DirectoryTimes:
    """A list of paths with a time each, in the order in which they were added."""

    def __init__(self, place: Path) -> None:
        """Create an empty list. If it becomes long, it uses a temporary file in `place`."""
        self._file = tempfile.SpooledTemporaryFile(max_size=_MEMORY_BYTES_MAX, dir=str(place))  # noqa: SIM115 -- `close`

    def add(self, path: bytes, time_ns: int) -> None:
        """Add a path with its time."""
        self._file.write(_HEAD.pack(time_ns, len(path)) + path)

    def __iter__(self) -> Iterator[tuple[bytes, int]]:
        """Yield all paths and times; after this, nothing can be added."""
        self._file.seek(0)
        while head := self._file.read(_HEAD.size):
            time_ns, length = _HEAD.unpack(head)
            yield self._file.read(length), time_ns

    def close(self) -> None:
        """Delete the list and its temporary file."""
        self._file.close()
