"""Gives a file new content in place. All functions block.

No rename can replace a file that containers have mounted on its own. Instead both contents are
kept aside while it is written, and whoever opens the copy after a crash completes the new one.
Paths are those in the volume.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from typing import BinaryIO

from worker.files import beneath, kernel

# A link whose text has the two paths of `overwrite`.
_RECORD = "incoming/being overwritten"
_GONE = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})
_SECTOR_BYTES = 512


def name_former(staged: str) -> str:
    """Return where the content is kept that a staged file replaces."""
    return f"{staged}.former"


def keep_former(volume: int, staged: str, path: str) -> None:
    """Copy a file's present content aside; the caller syncs it."""
    os.mknod(former := name_former(staged), stat.S_IFREG | 0o600, dir_fd=volume)
    with _open(volume, path) as source, _open(volume, former, os.O_WRONLY) as target:
        shutil.copyfileobj(source, target)


def overwrite(volume: int, staged: str, path: str) -> None:
    """Give a file the staged content, after `keep_former`; a full disk leaves it whole."""
    os.symlink(f"{staged} {path}", _RECORD, dir_fd=volume)
    kernel.sync_filesystem(volume)
    _write(volume, staged, path)
    os.unlink(_RECORD, dir_fd=volume)


def repair(volume: int) -> None:
    """Complete a file whose writing was interrupted, unless a task has written it since."""
    try:
        staged, _, path = os.readlink(_RECORD, dir_fd=volume).partition(" ")
        is_torn = _is_torn(volume, staged, path)
    except OSError as error:
        if error.errno in _GONE:
            return
        raise
    if is_torn:
        _write(volume, staged, path)
    os.unlink(_RECORD, dir_fd=volume)


def _write(volume: int, staged: str, path: str) -> None:
    with _open(volume, staged) as source, _open(volume, path, os.O_WRONLY) as target:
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


def _is_torn(volume: int, staged: str, path: str) -> bool:
    """Tell whether a file has changed, and consists only of sectors of the two contents."""
    with (
        _open(volume, path) as now,
        _open(volume, name_former(staged)) as old,
        _open(volume, staged) as new,
    ):
        size, *sizes = (os.fstat(file.fileno()).st_size for file in (now, old, new))
        if not min(sizes) <= size <= max(sizes):
            return False
        has_changed = size != sizes[0]
        while found := now.read(_SECTOR_BYTES):
            before = old.read(_SECTOR_BYTES).ljust(len(found), b"\0")
            after = new.read(_SECTOR_BYTES)
            if not before.startswith(found):
                if not (after + before[len(after) :]).startswith(found):
                    return False
                has_changed = True
        return has_changed


def _open(volume: int, path: str, flags: int = os.O_RDONLY) -> BinaryIO:
    """Open a regular file; a task may have put anything in its place."""
    place = beneath.open_plain(volume, os.fsencode(path), os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(place).st_mode):
            raise FileNotFoundError(errno.ENOENT, "it is no regular file", path)
        descriptor = beneath.reopen(place, flags | os.O_NONBLOCK)
    finally:
        os.close(place)
    return os.fdopen(descriptor, "wb") if flags == os.O_WRONLY else os.fdopen(descriptor, "rb")
