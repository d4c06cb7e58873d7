"""Copies a tree exactly, within one file system; files share their data where that is possible.

Nothing may change either tree meanwhile, but the original may contain anything. Links are never
followed, and only regular files are opened. All functions block.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Callable

from worker.files import beneath
from worker.files.filling import copy_data
from worker.files.tree import DIRECTORY_FLAGS, Cursor

FOREIGN_ATTRIBUTES = ("security.selinux", "security.ima", "security.evm", "btrfs.compression")
"""These describe the machine or the file system, and not the file."""
_ACLS = frozenset({"system.posix_acl_access", "system.posix_acl_default"})
_FICLONE = 0x40049409  # Source: ioctl_ficlone(2).
# btrfs answers EINVAL if only one of the two files has checksums.
_NOT_SHARED = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EXDEV})


def clone_tree(original: int, copy: int, before_entry: Callable[[], None]) -> None:
    """Give an empty directory the content and the attributes of another one.

    Args:
        original: the open directory to copy.
        copy: the open directory to fill.
        before_entry: may raise an error to end the copy.

    Raises:
        OSError: something cannot be copied.
    """
    for name in _ACLS.intersection(os.listxattr(copy)):  # New entries would inherit them.
        os.removexattr(copy, name)
    first_names: dict[int, tuple[str, str]] = {}
    path = ["."]
    with Cursor(original) as source, Cursor(copy) as target:
        levels = [os.listdir(source.fd)]  # noqa: PTH208 -- a descriptor
        while levels:
            if not levels[-1]:
                # Last, because entries change the times, and would inherit a default ACL.
                _copy_attributes(source.fd, target.fd, ".", os.fstat(source.fd))
                levels.pop()
                if levels:
                    source.leave()
                    target.leave()
                    path.pop()
                continue
            before_entry()
            name = levels[-1].pop()
            status = os.stat(name, dir_fd=source.fd, follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                os.mkdir(name, 0o700, dir_fd=target.fd)
                source.enter(name)
                target.enter(name)
                path.append(name)
                levels.append(os.listdir(source.fd))  # noqa: PTH208 -- a descriptor
            elif status.st_ino in first_names:
                _link(copy, *first_names[status.st_ino], target.fd, name)
            else:
                _copy_entry(source.fd, target.fd, name, status)
                if status.st_nlink > 1:
                    first_names[status.st_ino] = ("/".join(path), name)


def _link(top: int, directory: str, first_name: str, target: int, name: str) -> None:
    place = beneath.open_plain(top, directory, DIRECTORY_FLAGS)
    try:
        os.link(first_name, name, src_dir_fd=place, dst_dir_fd=target, follow_symlinks=False)
    finally:
        os.close(place)


def _copy_entry(source: int, target: int, name: str, status: os.stat_result) -> None:
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(name, dir_fd=source), name, dir_fd=target)
    else:
        os.mknod(name, stat.S_IFMT(status.st_mode) | 0o600, status.st_rdev, dir_fd=target)
    if stat.S_ISREG(status.st_mode) and status.st_size:
        with contextlib.ExitStack() as stack:
            original = os.open(name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=source)
            stack.callback(os.close, original)
            copy = os.open(name, os.O_WRONLY | os.O_NOFOLLOW, dir_fd=target)
            stack.callback(os.close, copy)
            try:
                fcntl.ioctl(copy, _FICLONE, original)
            except OSError as error:
                if error.errno not in _NOT_SHARED:
                    raise
                copy_data(original, copy, status.st_size)
    _copy_attributes(source, target, name, status)


def _copy_attributes(source: int, target: int, name: str, status: os.stat_result) -> None:
    # The calls for extended attributes take no open directory.
    original, copy = (f"/proc/self/fd/{directory}/{name}" for directory in (source, target))
    # A change of the owner clears the set-user-ID bit and capabilities, so these are set later.
    os.chown(name, status.st_uid, status.st_gid, dir_fd=target, follow_symlinks=False)
    for key in os.listxattr(original, follow_symlinks=False):
        if key not in FOREIGN_ATTRIBUTES:
            value = os.getxattr(original, key, follow_symlinks=False)
            os.setxattr(copy, key, value, follow_symlinks=False)
    if not stat.S_ISLNK(status.st_mode):
        os.chmod(name, stat.S_IMODE(status.st_mode), dir_fd=target)
    times = (status.st_atime_ns, status.st_mtime_ns)
    os.utime(name, ns=times, dir_fd=target, follow_symlinks=False)
