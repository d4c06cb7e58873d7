"""Removes and measures directory trees of any depth, which containers may be changing meanwhile.

The functions neither recurse nor build paths: a `Cursor` has one directory open, and moves from it
into a subdirectory or back out. Links are never followed. All functions block.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Self

import msgspec

from worker.files import kernel

DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
# How often the removal of a tree begins again if new entries appear in it meanwhile.
_ATTEMPTS_MAX = 5
# How many subdirectories of one directory are remembered; a removal then lists the rest again.
_NAMES_MAX = 10_000
_BLOCK_BYTES = 512
_NOT_EMPTY = frozenset({errno.ENOTEMPTY, errno.ENOTDIR})
# The errors if a directory was removed, or replaced by a file or a link, after it was listed.
_REPLACED = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


# The errors if somebody is changing the tree; a later attempt may succeed.
_CHANGING = frozenset({errno.ENOTEMPTY, errno.ENOTDIR, errno.ELOOP, errno.ESTALE})


class MovedError(OSError):
    """A directory was moved while it was open, so its former parent cannot be found."""


class Cursor:
    """A position in a tree; it needs only one open descriptor at any depth."""

    def __init__(self, top: int, *, crosses_mounts: bool = True) -> None:
        """Begin at an open directory; the caller has to close that descriptor."""
        self._crosses_mounts = crosses_mounts
        self._above: list[tuple[int, int]] = []
        self._inode = (0, 0)
        self.fd = -1
        self._stand(os.open(".", DIRECTORY_FLAGS, dir_fd=top))

    def __enter__(self) -> Self:
        """Nothing to do: the directory is open."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the directory."""
        os.close(self.fd)

    def _stand(self, descriptor: int) -> None:
        if self.fd >= 0:
            os.close(self.fd)
        self.fd = descriptor
        status = os.fstat(descriptor)
        self._inode = (status.st_dev, status.st_ino)

    def enter(self, name: str) -> None:
        """Move into a subdirectory.

        Raises:
            OSError: the subdirectory is gone or not a directory; with EXDEV, it is a mount point
                and mounts are not to be entered.
        """
        resolve = kernel.RESOLVE_BENEATH | kernel.RESOLVE_NO_SYMLINKS
        if not self._crosses_mounts:
            resolve |= kernel.RESOLVE_NO_XDEV
        descriptor = kernel.openat2(self.fd, name, DIRECTORY_FLAGS, 0, resolve)
        self._above.append(self._inode)
        self._stand(descriptor)

    def leave(self) -> None:
        """Move back into the directory from which this one was entered.

        Raises:
            MovedError: this directory was moved into another one.
        """
        expected = self._above.pop()
        self._stand(os.open("..", DIRECTORY_FLAGS, dir_fd=self.fd))
        if self._inode != expected:
            raise MovedError(errno.ESTALE, "a directory was moved while it was being read")


class _Level(msgspec.Struct):
    """A directory above the cursor: its name, and its subdirectories that are still to be done."""

    name: str
    directories: list[str]
    is_complete: bool
    removed: int = 0


def remove(path: str | bytes | Path, *, dir_fd: int | None = None) -> None:
    """Remove a file, or a directory with everything in it; a missing one is ignored.

    Mounts in the tree are neither entered nor removed.

    Raises:
        OSError: something cannot be removed. The function may be called again.
    """
    for attempt in range(_ATTEMPTS_MAX):
        try:
            if _is_unlinked(path, dir_fd):
                return
            _empty(path, dir_fd)
            os.rmdir(path, dir_fd=dir_fd)
        except FileNotFoundError:
            return
        except OSError as error:
            if error.errno not in _CHANGING or attempt == _ATTEMPTS_MAX - 1:
                raise
        else:
            return


def _is_unlinked(path: str | bytes | Path, dir_fd: int | None) -> bool:
    """Remove a file; return False if it is a directory."""
    try:
        os.unlink(path, dir_fd=dir_fd)
    except IsADirectoryError:
        return False
    return True


def _empty(path: str | bytes | Path, dir_fd: int | None) -> None:
    top = os.open(path, DIRECTORY_FLAGS, dir_fd=dir_fd)
    try:
        with Cursor(top, crosses_mounts=False) as cursor:
            _empty_below(cursor)
    finally:
        os.close(top)


def _empty_below(cursor: Cursor, *, keeps_files: bool = False) -> None:
    # A cgroup with others below it counts as busy, and a mount elsewhere.
    not_empty = _NOT_EMPTY | {errno.EBUSY} if keeps_files else _NOT_EMPTY
    levels = [_listed("", cursor.fd, keeps_files=keeps_files)]
    while levels:
        level = levels[-1]
        if level.directories:
            name = level.directories.pop()
            if _is_removed(name, cursor.fd, not_empty):
                level.removed += 1
                continue
            try:
                cursor.enter(name)
            except OSError as error:
                if error.errno not in _REPLACED:
                    raise
                continue
            levels.append(_listed(name, cursor.fd, keeps_files=keeps_files))
            continue
        if not level.is_complete and level.removed:
            levels[-1] = _listed(level.name, cursor.fd, keeps_files=keeps_files)
            continue
        levels.pop()
        if levels:
            cursor.leave()
            levels[-1].removed += _is_removed(level.name, cursor.fd, not_empty)


def _listed(name: str, directory: int, *, keeps_files: bool) -> _Level:
    """List the subdirectories of a directory, and delete everything else unless it is kept."""
    level = _Level(name, [], is_complete=True)
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                if len(level.directories) == _NAMES_MAX:
                    level.is_complete = False
                    break
                level.directories.append(entry.name)
                continue
            if not keeps_files:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(entry.name, dir_fd=directory)
    return level


def _is_removed(name: str, directory: int, not_empty: Collection[int]) -> bool:
    """Remove a directory if it is empty; return False if it is not."""
    try:
        os.rmdir(name, dir_fd=directory)
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno in not_empty:
            return False
        raise
    return True


def remove_directories(path: str | Path) -> None:
    """Remove a directory and its subdirectories, for cgroups, whose files cannot be removed.

    Raises:
        OSError: a directory is in use, or was created meanwhile.
    """
    with contextlib.suppress(OSError):  # Most have none, and listing their files takes long.
        os.rmdir(path)  # noqa: PTH106 -- it may be text
        return
    try:
        top = os.open(path, DIRECTORY_FLAGS)
        try:
            with Cursor(top, crosses_mounts=False) as cursor:
                _empty_below(cursor, keeps_files=True)
        finally:
            os.close(top)
        Path(path).rmdir()
    except FileNotFoundError:
        return


def walked[T](
    top: int, look: Callable[[int, list[str]], Iterable[T]], *, crosses_mounts: bool = True
) -> Iterator[T]:
    """Call a function for an open directory and for all below it, and yield its results.

    Directories that are removed meanwhile are left out. If a directory is moved meanwhile, the
    rest of the tree is left out, too. So the result is good for an estimate of a size, but not
    complete in every case.

    Args:
        top: the open directory to begin with.
        look: gets an open directory and a list. To this list it adds the names of those
            subdirectories that are to be visited, too.
        crosses_mounts: whether to enter mount points.
    """
    with Cursor(top, crosses_mounts=crosses_mounts) as cursor, contextlib.suppress(MovedError):
        levels: list[list[str]] = [[]]
        yield from look(cursor.fd, levels[0])
        while levels:
            if not levels[-1]:
                levels.pop()
                if levels:
                    cursor.leave()
                continue
            try:
                cursor.enter(levels[-1].pop())
            except OSError:
                continue
            levels.append([])
            yield from look(cursor.fd, levels[-1])


def _files(directory: int, directories: list[str]) -> Iterator[os.stat_result]:
    """Yield the status (stat) of everything in a directory, and list its subdirectories."""
    with os.scandir(directory) as entries:
        for entry in entries:
            with contextlib.suppress(OSError):
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.name)
                else:
                    yield entry.stat(follow_symlinks=False)


def size_bytes(path: str) -> int:
    """Return the disk space of all files below a directory; 0 if the directory does not exist."""
    try:
        top = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError, NotADirectoryError:
        return 0
    try:
        return sum(status.st_blocks * _BLOCK_BYTES for status in walked(top, _files))
    finally:
        os.close(top)
