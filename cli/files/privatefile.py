"""Writes files that only their owner may read, such as keys and passwords."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

MODE = 0o600
DIRECTORY_MODE = 0o700


def write_private(path: Path, data: bytes | Iterable[bytes], *, mode: int = MODE) -> None:
    """Replace a file as a whole, so that a reader or a crash finds either the old or the new one.

    The new file has its mode from the beginning. If the path is a symbolic link, the file that it
    leads to is replaced. Missing directories are made for the owner alone.

    Raises:
        OSError: the file cannot be written; the old one is unchanged.
    """
    path = Path(os.path.realpath(path))
    for folder in reversed(path.parents):
        folder.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    partial = path.with_name(f".{path.name}.{os.getpid()}")
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.writelines([data] if isinstance(data, bytes) else data)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    except BaseException:
        partial.unlink(missing_ok=True)
        raise
    # Only now is the new name safe from lost power. Some file systems cannot sync a directory.
    with contextlib.suppress(OSError):
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
