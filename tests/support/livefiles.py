"""Reads the files of a running daemon, which may rename or remove one at any moment."""

import contextlib
import os
from pathlib import Path


def read_files(directory, read=Path.read_bytes):
    """Return `read(path)` for each file below a directory, except those that vanish meanwhile."""
    found = {}
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):
                if path.is_file():
                    found[path] = read(path)
    return found


def stat_files(directory):
    """Return the status of each file below a directory, except those that vanish meanwhile."""
    return read_files(directory, Path.lstat)
