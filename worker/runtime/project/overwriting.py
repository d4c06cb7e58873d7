"""Gives a copy of a single file new content. All functions block.

Containers have its inode mounted, so no rename can replace it. Instead both contents are kept
beside it while it is written, and whoever opens the copy after a crash completes the new one.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from typing import BinaryIO

from proto.volumes.copies import FILE
from worker.files import beneath, kernel

FORMER, _NEXT = "incoming/former", "incoming/next"
_SECTOR_BYTES = 512


def keep_former(volume: int) -> None:
    """Copy the present content to `FORMER`, which the caller syncs."""
    os.mknod(FORMER, stat.S_IFREG | 0o600, dir_fd=volume)
    with _open(volume, FILE) as source, _open(volume, FORMER, os.O_WRONLY) as target:
        shutil.copyfileobj(source, target)


def overwrite(volume: int, staged: str) -> None:
    """Give the file another one's content, after `keep_former`; a full disk leaves it whole."""
    os.rename(staged, _NEXT, src_dir_fd=volume, dst_dir_fd=volume)
    kernel.sync_filesystem(volume)
    _write_next(volume)


def repair(volume: int) -> None:
    """Complete a file whose writing was interrupted, unless a task has written it since."""
    try:
        is_torn = _is_torn(volume)
    except FileNotFoundError, NotADirectoryError:
        return
    if is_torn:
        _write_next(volume)
    else:
        os.unlink(_NEXT, dir_fd=volume)


def _write_next(volume: int) -> None:
    with _open(volume, _NEXT) as source, _open(volume, FILE, os.O_WRONLY) as target:
        former, new = os.fstat(target.fileno()), os.fstat(source.fileno())
        try:
            if new.st_size:
                os.posix_fallocate(target.fileno(), 0, new.st_size)
        except OSError:
            os.ftruncate(target.fileno(), former.st_size)
            raise
        shutil.copyfileobj(source, target)
        target.flush()
        os.ftruncate(target.fileno(), new.st_size)
        os.utime(target.fileno(), ns=(new.st_atime_ns, new.st_mtime_ns))  # As in the manifest.
        os.fsync(target.fileno())
    os.unlink(_NEXT, dir_fd=volume)


def _is_torn(volume: int) -> bool:
    """Tell whether the file has changed, and consists only of sectors of the two contents."""
    with _open(volume, FILE) as now, _open(volume, FORMER) as old, _open(volume, _NEXT) as new:
        size, *sizes = (os.fstat(file.fileno()).st_size for file in (now, old, new))
        if not min(sizes) <= size <= max(sizes):
            return False
        has_changed = size != sizes[0]
        while found := now.read(_SECTOR_BYTES):
            before, after = (
                old.read(_SECTOR_BYTES).ljust(len(found), b"\0"),
                new.read(_SECTOR_BYTES),
            )
            if not before.startswith(found):
                if not (after + before[len(after) :]).startswith(found):
                    return False
                has_changed = True
        return has_changed


def _open(volume: int, path: str, flags: int = os.O_RDONLY) -> BinaryIO:
    """Open a regular file; a restore may have put anything into the volume."""
    place = beneath.open_plain(volume, path, os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(place).st_mode):
            raise FileNotFoundError(errno.ENOENT, "it is no regular file", path)
        descriptor = beneath.reopen(place, flags | os.O_NONBLOCK)
    finally:
        os.close(place)
    return os.fdopen(descriptor, "wb") if flags == os.O_WRONLY else os.fdopen(descriptor, "rb")
