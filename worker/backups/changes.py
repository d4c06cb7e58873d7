"""Finds what has changed in a volume since a moment, by the kernel's ctime. All functions block.

A write through a shared mapping sets the ctime only when it makes a clean page dirty. After a sync
all pages are clean, so every file that is written later has a later ctime. But further writes need
not change it again, and restic would then take the file for unchanged.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path

from worker.files import kernel, tree


@contextlib.contextmanager
def _open_directory(path: Path) -> Iterator[int]:
    descriptor = os.open(path, tree.DIRECTORY_FLAGS)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_volume(path: Path) -> None:
    """Write the file system of a directory to the disk."""
    with _open_directory(path) as top:
        kernel.sync_filesystem(top)


def _find_changes(top: int, since_ns: int) -> Iterator[tuple[int, os.DirEntry[str]]]:
    """Yield changed entries with their open directory; raise `OSError` if the tree changes."""
    unvisited = 1

    def look(directory: int, below: list[str]) -> Iterator[tuple[int, os.DirEntry[str]]]:
        nonlocal unvisited
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    below.append(entry.name)
                if entry.stat(follow_symlinks=False).st_ctime_ns >= since_ns:
                    yield directory, entry
        unvisited += len(below) - 1

    yield from tree.walked(top, look)
    if unvisited:
        raise OSError(errno.ESTALE, "a directory was moved while it was being read")


def has_changed(path: Path, since_ns: int) -> bool:
    """Tell whether anything in a directory has changed; containers may be writing to it."""
    with _open_directory(path) as top:
        kernel.sync_filesystem(top)
        try:
            return os.fstat(top).st_ctime_ns >= since_ns or any(_find_changes(top, since_ns))
        except OSError as error:
            if error.errno in {errno.ENOENT, errno.ESTALE}:
                return True
            raise


def mark_changes(path: Path, since_ns: int) -> None:
    """Give changed files a new ctime, so that restic reads them again. Nobody writes meanwhile."""
    with _open_directory(path) as top:
        kernel.sync_filesystem(top)
        for directory, entry in _find_changes(top, since_ns):
            if entry.is_file(follow_symlinks=False):
                status = entry.stat(follow_symlinks=False)
                times = (status.st_atime_ns, status.st_mtime_ns)
                # An immutable or append-only file cannot be mapped for writing.
                with contextlib.suppress(PermissionError):
                    os.utime(entry.name, ns=times, dir_fd=directory, follow_symlinks=False)
