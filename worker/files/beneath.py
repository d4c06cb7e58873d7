"""Opens paths below a directory that containers can write to, without ever leaving that directory.

There are two ways to resolve a path. A path of a container's own files is resolved as inside of the
container: an absolute link begins at its root, and `..` stops there (`open_in_root`). A path into a
volume comes from outside, so a path that would lead out of the volume is refused (`open_beneath`).
The kernel resolves both in one step, so nobody can replace a part of the path between a check and
its use.

Source: openat2(2).
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Sequence

from worker.files import kernel

# The kernel follows as many links. Source: path_resolution(7).
LINKS_MAX = 40
_MADE_MODE = 0o755


def open_in_root(root: int, path: str | bytes, flags: int) -> int:
    """Open a path as a process with the root directory `root` would."""
    resolve = kernel.RESOLVE_IN_ROOT | kernel.RESOLVE_NO_MAGICLINKS
    return kernel.openat2(root, path, flags, 0, resolve)


def open_beneath(root: int, path: str | bytes, flags: int) -> int:
    """Open a path below `root`; raises EXDEV if the path or a link in it leads out of `root`."""
    resolve = kernel.RESOLVE_BENEATH | kernel.RESOLVE_NO_MAGICLINKS
    return kernel.openat2(root, path, flags, 0, resolve)


def open_plain(root: int, path: str | bytes, flags: int) -> int:
    """Open a path below `root` that has no link in it, and no other mount."""
    resolve = kernel.RESOLVE_BENEATH | kernel.RESOLVE_NO_SYMLINKS | kernel.RESOLVE_NO_XDEV
    return kernel.openat2(root, path, flags, 0, resolve)


def open_regular(root: int, path: str | bytes) -> int | None:
    """Open a regular file for reading, as `open_in_root` does; None if it is not a regular file.

    Devices and FIFOs are only looked at and never opened.

    Raises:
        BlockingIOError: a container has a lease on the file, for which the kernel would wait 45 s.
    """
    place = open_in_root(root, path, os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(place).st_mode):
            return None
        return reopen(place, os.O_RDONLY | os.O_NONBLOCK)
    finally:
        os.close(place)


def reopen(descriptor: int, flags: int) -> int:
    """Open the file of a descriptor again, with other flags."""
    return os.open(f"/proc/self/fd/{descriptor}", flags | os.O_CLOEXEC)


def make_directories(
    root: int,
    parts: Sequence[bytes],
    make: Callable[[int, bytes], None],
    make_way: Callable[[int, bytes, os.stat_result], None],
    flags: int = os.O_PATH,
) -> int:
    """Open a directory below `root`; create it, and those above it, if they are missing.

    Links are followed as in `open_in_root`, even if their targets do not exist yet.

    Args:
        root: the directory that the path never leaves.
        parts: the names in the path; `.` and `..` are allowed.
        make: creates a missing directory in an open one.
        make_way: called if something else than a directory has one of the names; it replaces that
            by a directory, or raises.
        flags: the flags of the returned descriptor.

    Raises:
        OSError: as open(2); ELOOP after too many links.
    """
    left, found, links = list(reversed(parts)), list[bytes](), 0
    here = os.open(".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=root)
    try:
        while left:
            name = left.pop()
            if name in {b"", b"."}:
                continue
            if name == b"..":
                del found[-1:]
                here = _replaced(here, _open_again(root, found))
                continue
            status = _lstat(name, here)
            if status is None:
                make(here, name)
            elif stat.S_ISLNK(status.st_mode):
                links += 1
                if links > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), name)
                target = os.readlink(name, dir_fd=here)
                if target.startswith(b"/"):
                    found.clear()
                    here = _replaced(here, _open_again(root, found))
                left.extend(reversed(target.split(b"/")))
                continue
            elif not stat.S_ISDIR(status.st_mode):
                make_way(here, name, status)
            flags_here = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
            here = _replaced(here, os.open(name, flags_here, dir_fd=here))
            found.append(name)
        return os.open(".", flags | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=here)
    finally:
        os.close(here)


def make_directory(parent: int, name: bytes) -> None:
    """Create a missing directory as Docker does: it belongs to root, and all can read it."""
    os.mkdir(name, _MADE_MODE, dir_fd=parent)
    # The mode must not depend on this process's umask. A container may have replaced the directory
    # by a link already, which must not be followed.
    made = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
    try:
        os.fchmod(made, _MADE_MODE)
    finally:
        os.close(made)


def stop_at(_parent: int, name: bytes, _status: os.stat_result) -> None:
    """Refuse a path in which something is not a directory."""
    raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), name)


def _open_again(root: int, found: Sequence[bytes]) -> int:
    """Open a directory again by the names found before; none of them may have become a link."""
    resolve = kernel.RESOLVE_BENEATH | kernel.RESOLVE_NO_SYMLINKS
    return kernel.openat2(root, b"/".join(found) or b".", os.O_PATH | os.O_DIRECTORY, 0, resolve)


def _replaced(old: int, new: int) -> int:
    os.close(old)
    return new


def _lstat(name: bytes, directory: int) -> os.stat_result | None:
    try:
        return os.stat(name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return None
