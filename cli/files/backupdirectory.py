"""A directory of scheduled backups, of which the newest has the cluster's images.

An older backup loses its images without being decrypted: the state is the first frame of its body.
That happens once the new backup is on disk, or earlier if the disk has no room for both.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from cli.errors import CommandError
from cli.files import backupfile
from cli.files.privatefile import DIRECTORY_MODE, write_private
from proto.volumes.backups import BACKUP_BYTES_MAX, FRAME_LENGTH

FREE_PERCENT = 20
FREE_BYTES_MAX = 2 << 30
"""What images leave free. The disk is often the daemon's, which stops builds at half of this."""

_PATTERN = "swarm-????????T??????.???Z.backup"
_PIECE_BYTES = 1 << 20


def spare_bytes(directory: Path) -> int:
    """Return how much more the images may take of a directory's disk; it may be negative."""
    usage = shutil.disk_usage(directory)
    return usage.free - min(FREE_BYTES_MAX, usage.total * FREE_PERCENT // 100)


@contextlib.contextmanager
def lock_directory(directory: Path) -> Iterator[None]:
    """Create the directory, keep other backups out of it, and delete what killed ones have left.

    Raises:
        CommandError: another backup is being written there.
    """
    directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"another backup is being written to {directory}") from None
        for path in directory.glob(f".{_PATTERN}.*"):
            if path.suffix[1:].isdigit():  # See `write_private`.
                path.unlink()
        yield
    finally:
        os.close(descriptor)


def backup_name(now: float) -> str:
    """Return the file name for a backup at this time, in seconds since the epoch."""
    moment = datetime.fromtimestamp(now, UTC)
    return f"swarm-{moment:%Y%m%dT%H%M%S}.{moment.microsecond // 1000:03}Z.backup"


def list_backups(directory: Path) -> list[Path]:
    """Return the scheduled backups, the newest first."""
    return sorted(filter(Path.is_file, directory.glob(_PATTERN)), reverse=True)


def is_from_future(path: Path, now: float) -> bool:
    """Tell whether a backup was named by a clock that was ahead of the present one."""
    return path.name > backup_name(now)


def _find_state(file: BinaryIO) -> tuple[backupfile.BackupHeader, int] | None:
    """Read up to the state of a backup with images; return its header and the state's length.

    The result is None for any other file, also a damaged one: those are left as they are.
    """
    try:
        header = backupfile.read_header(file.readline(backupfile.HEADER_BYTES_MAX))
    except CommandError:
        return None
    prefix = file.read(FRAME_LENGTH.size)
    if not header.has_images or len(prefix) < FRAME_LENGTH.size:
        return None
    (length,) = FRAME_LENGTH.unpack(prefix)
    left = os.fstat(file.fileno()).st_size - file.tell()
    return (header, length) if length < min(left, BACKUP_BYTES_MAX) else None


def image_bytes(path: Path) -> int:
    """Return how much of a backup is images."""
    with path.open("rb") as file:
        found = _find_state(file)
        return 0 if found is None else path.stat().st_size - file.tell() - found[1]


def remove_images(path: Path) -> None:
    """Replace a backup with one of the same state that has no images."""
    with path.open("rb") as file:
        found = _find_state(file)
        if found is None:
            return
        header, length = found

        def pieces() -> Iterator[bytes]:
            yield header._replace(has_images=False).line()
            for offset in range(0, length, _PIECE_BYTES):
                yield file.read(min(_PIECE_BYTES, length - offset))

        write_private(path, pieces())


def within_spare_space(
    pieces: Iterable[bytes], directory: Path, reclaimable: Iterable[Path]
) -> Iterator[bytes]:
    """Pass on a backup while it fits, taking the images out of older ones only to make room.

    Raises:
        CommandError: it does not fit.
    """
    older = sorted(reclaimable, reverse=True)
    for piece in pieces:
        while spare_bytes(directory) < len(piece):
            if not older:
                raise CommandError(f"the disk of {directory} has too little free space")
            remove_images(older.pop())
        yield piece
