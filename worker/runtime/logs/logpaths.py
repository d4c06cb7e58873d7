"""Finds and opens the files of a container's log. All functions block."""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

_TRIES_MAX = 100
GAP_NOTE = b"[swarm: older output is missing here: it was deleted, as the disk was almost full]\n"
"""The line that stands for a hole in a file."""


def paths(directory: Path, name: str = "log") -> list[Path]:
    """Return the files of the log `name` that exist, oldest first."""
    found = [directory / f"{name}.{number}" for number in reversed(older_numbers(directory, name))]
    current = directory / name
    return [*found, current] if current.exists() else found


def older_numbers(directory: Path, name: str) -> list[int]:
    """Return the numbers of the rotated files of a log, in ascending order."""
    parts = (entry.rpartition(".") for entry in os.listdir(directory))  # noqa: PTH208 -- names
    return sorted(int(number) for stem, _, number in parts if stem == name and number.isdecimal())


def open_all(directory: Path) -> list[int]:
    """Open all log files, oldest first, as they are at one moment.

    A rotation in another thread renames them meanwhile. Then one could be left out, or the files
    before one that was read could be taken for newer ones, so they are opened once more.
    """
    opened: list[int] = []
    for _ in range(_TRIES_MAX):
        while opened:
            os.close(opened.pop())
        for path in paths(directory):
            # The file was renamed meanwhile, and conmon is about to create a new one.
            with contextlib.suppress(FileNotFoundError):
                opened.append(os.open(path, os.O_RDONLY | os.O_CLOEXEC))
        if [os.fstat(descriptor).st_ino for descriptor in opened] == _inodes(directory):
            break
    return opened


def _inodes(directory: Path) -> list[int]:
    found = []
    for path in paths(directory):
        with contextlib.suppress(FileNotFoundError):
            found.append(path.stat().st_ino)
    return found


def begin_of_data(descriptor: int, position: int, end: int) -> int:
    """Move to what is on the disk from a position on, and return where that begins."""
    try:
        return os.lseek(descriptor, position, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return os.lseek(descriptor, end, os.SEEK_SET)
