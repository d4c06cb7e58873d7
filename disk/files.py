"""The file operations for data that must survive a power failure, as an interface and for real.

Whoever writes such data uses the interface `Files`. A test or the simulator can then pass a
simulated disk that loses what was not synced, fills up, or stops at a chosen
operation. A file's content is durable after `OpenFile.sync`, its name after `Files.sync_directory`.
Errors are the operating system's `OSError`s; `disk_error` makes messages for users of them.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Protocol, override

from proto.errors import InUseError, ResourceExhaustedError, SwarmError, UnavailableError
from proto.system.paths import is_directory, path_exists

# The errors of a full or failing disk: no space, over quota, file too large, input/output error.
_DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})
_LOCK_TEXT_BYTES_MAX = 32


class OpenFile(Protocol):
    """An open file."""

    def write(self, data: bytes) -> int:
        """Append data; return how many bytes were written, which may be fewer than given."""

    def write_at(self, offset: int, data: bytes) -> None:
        """Overwrite a few bytes at an offset; all of them must lie within one sector."""

    def truncate(self, size: int) -> None:
        """Cut the file to a size; later writes append there."""

    def sync(self) -> None:
        """Make the file's content and size durable."""

    def close(self) -> None:
        """Close the file without a sync."""


class Lock(Protocol):
    """A lock that is held; the kernel releases it when the process ends, for whatever reason."""

    def close(self) -> None:
        """Release the lock."""


class Files(Protocol):
    """The operations on a file system that durable data needs."""

    def make_directory(self, path: Path) -> None:
        """Create a directory (0700) and its parents durably, unless the directory exists."""

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names in a directory; an empty list if the directory is missing."""

    def exists(self, path: Path) -> bool:
        """Tell whether a file exists."""

    def create(self, path: Path, mode: int = 0o600) -> OpenFile:
        """Create a file and open it for writing.

        Raises:
            FileExistsError: the file exists.
        """

    def open(self, path: Path) -> OpenFile:
        """Open an existing file for writing at its end."""

    def read(self, path: Path) -> BinaryIO:
        """Open an existing file for reading, buffered."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file and replace the target in one step; durable after `sync_directory`."""

    def remove(self, path: Path) -> None:
        """Remove a file; durable after `sync_directory`."""

    def sync_directory(self, path: Path) -> None:
        """Make the names in a directory durable."""

    def lock(self, path: Path) -> Lock:
        """Take an exclusive lock on a file, which is created if it is missing.

        Raises:
            InUseError: another process, or this one, holds the lock.
        """


class _RealFile:
    """A file descriptor."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, data: bytes) -> int:
        return os.write(self._descriptor, data)

    def write_at(self, offset: int, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, offset)
        assert written == len(data)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        os.lseek(self._descriptor, size, os.SEEK_SET)

    def sync(self) -> None:
        # Unlike fsync, fdatasync does not write the file's times, which nobody reads here.
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        # Its number may belong to another thread's file by the time of a second call.
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class RealFiles(Files):
    """The machine's file system."""

    @override
    def make_directory(self, path: Path) -> None:
        if is_directory(path):
            return
        self.make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(path.parent)

    @override
    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in directory.iterdir()) if is_directory(directory) else []

    @override
    def exists(self, path: Path) -> bool:
        return path_exists(path)

    @override
    def create(self, path: Path, mode: int = 0o600) -> OpenFile:
        flags = os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC
        descriptor = os.open(path, flags, mode)
        os.fchmod(descriptor, mode)  # the process's umask may have removed bits from the mode
        return _RealFile(descriptor)

    @override
    def open(self, path: Path) -> OpenFile:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        os.lseek(descriptor, 0, os.SEEK_END)
        return _RealFile(descriptor)

    @override
    def read(self, path: Path) -> BinaryIO:
        return path.open("rb", buffering=1 << 18)

    @override
    def rename(self, source: Path, target: Path) -> None:
        source.replace(target)

    @override
    def remove(self, path: Path) -> None:
        path.unlink()

    @override
    def sync_directory(self, path: Path) -> None:
        sync_directory(path)

    @override
    def lock(self, path: Path) -> Lock:
        descriptor = os.open(path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = os.read(descriptor, _LOCK_TEXT_BYTES_MAX).decode("ascii", "replace").strip()
            os.close(descriptor)
            raise in_use(path.parent, holder) from error
        except OSError:
            os.close(descriptor)
            raise
        try:
            # The process ID in the file only serves the message of `in_use`. The lock does not
            # depend on it, so a full disk is no reason to refuse the start.
            os.ftruncate(descriptor, 0)
            os.write(descriptor, f"{os.getpid()}\n".encode())
        except OSError as error:
            if error.errno not in _DISK_FULL_ERRNOS:
                os.close(descriptor)
                raise
        return _RealFile(descriptor)


def sync_directory(directory: Path) -> None:
    """Make the names in a directory of the machine's own file system durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def in_use(directory: Path, holder: str) -> InUseError:
    """Return the error for a directory that another process has locked.

    Args:
        directory: the locked directory.
        holder: the ID of the process that holds the lock; "" if it is not known.
    """
    who = f"by process {holder}" if holder else "by another process"
    return InUseError(f"{directory} is in use {who}; stop that daemon before starting another")


def disk_error(directory: Path, error: OSError) -> SwarmError:
    """Translate an operating system's error from writing into an error for the user.

    Returns:
        `ResourceExhaustedError` for a full or failing disk, else `UnavailableError`.
    """
    reason = error.strerror or str(error)
    if error.errno in _DISK_FULL_ERRNOS:
        return ResourceExhaustedError(
            f"cannot write to {directory}: {reason}; nothing was stored, free space on that "
            "filesystem and try again"
        )
    return UnavailableError(f"cannot write to {directory}: {reason}")


def write_all(file: OpenFile, parts: Iterable[bytes]) -> None:
    """Append all parts to a file.

    A nearly full disk first takes only a part of the data; the next attempt raises the reason.
    """
    for part in parts:
        view = part
        while view:
            taken = file.write(view)
            assert 0 < taken <= len(view)
            view = view[taken:] if taken < len(view) else b""
