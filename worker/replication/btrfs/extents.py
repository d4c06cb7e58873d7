"""Measures the space that only one snapshot holds. It blocks, and raises `OSError`.

Source: linux/fiemap.h.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from worker.files import tree

_FIEMAP = 0xC020660B
_HEAD, _EXTENT = struct.Struct("=QQIIII"), struct.Struct("=Q8xQ16xI12x")
_IS_LAST, _IS_INLINE, _IS_SHARED = 0x1, 0x200, 0x2000
_EXTENTS_AT_ONCE = 512
_END = 2**63 - 1


def holds_exclusively(snapshot: Path, size_bytes: int) -> bool:
    """Tell whether deleting a snapshot would free at least so many bytes of data."""
    top = os.open(snapshot, tree.DIRECTORY_FLAGS)
    try:
        for length in tree.walked(top, _list_lengths):
            if (size_bytes := size_bytes - length) <= 0:
                return True
    finally:
        os.close(top)
    return False


def _list_lengths(directory: int, below: list[str]) -> Iterator[int]:
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                below.append(entry.name)
            elif entry.is_file(follow_symlinks=False):
                file = os.open(entry.name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=directory)
                try:
                    length = _measure_file(file)
                finally:
                    os.close(file)
                yield length


def _measure_file(file: int) -> int:
    total = start = 0
    while True:
        request = bytearray(_HEAD.pack(start, _END - start, 0, 0, _EXTENTS_AT_ONCE, 0))
        request += bytes(_EXTENT.size * _EXTENTS_AT_ONCE)
        fcntl.ioctl(file, _FIEMAP, request)
        count, flags = _HEAD.unpack_from(request)[3], _IS_LAST
        for index in range(count):
            offset, length, flags = _EXTENT.unpack_from(request, _HEAD.size + index * _EXTENT.size)
            # Small files are in the metadata, for which the kernel does not say who shares it.
            total += 0 if flags & (_IS_SHARED | _IS_INLINE) else length
            start = offset + length
        if flags & _IS_LAST:
            return total
