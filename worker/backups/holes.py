"""Makes restored files sparse again, which restic does only from version 0.15 on. This blocks."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from worker.files import tree
from worker.runtime.linux.syscalls import punch_hole

_BLOCK_BYTES = 1 << 16
_ZEROS = bytes(_BLOCK_BYTES)
_SAMPLE = bytes(32)


def dig_holes(path: Path) -> None:
    """Free the blocks of zeros in all files of a directory that no container uses."""
    top = os.open(path, tree.DIRECTORY_FLAGS)
    try:
        for directory, name in tree.walked(top, _list_large_files):
            _dig_file(directory, name)
    except OSError as error:
        if error.errno != errno.ENOTSUP:  # Such a file system had no holes before either.
            raise
    finally:
        os.close(top)


def _list_large_files(directory: int, below: list[str]) -> Iterator[tuple[int, str]]:
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                below.append(entry.name)
            elif entry.is_file(follow_symlinks=False) and entry.stat().st_size >= _BLOCK_BYTES:
                yield directory, entry.name


def _find_zeros(file: int, size: int) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each run of whole blocks of zeros."""
    start = end = 0
    for offset in range(0, size, _BLOCK_BYTES):
        # The sample spares the reading of nearly all blocks that have data.
        if os.pread(file, len(_SAMPLE), offset) == _SAMPLE and (
            os.pread(file, _BLOCK_BYTES, offset) == _ZEROS
        ):
            if offset != end:
                if end:
                    yield start, end
                start = offset
            end = offset + _BLOCK_BYTES
    if end:
        yield start, end


def _dig_file(directory: int, name: str) -> None:
    file = os.open(name, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        status = os.fstat(file)
        if not (runs := list(_find_zeros(file, status.st_size))):
            return
        # Like a write, this changes the times and drops the file's capabilities.
        attributes = {key: os.getxattr(file, key) for key in os.listxattr(file)}
        for start, end in runs:
            punch_hole(file, end, start)
        for key in attributes.keys() - os.listxattr(file):
            os.setxattr(file, key, attributes[key])
        os.fchmod(file, stat.S_IMODE(status.st_mode))
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    finally:
        os.close(file)
