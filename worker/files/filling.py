"""Copies the image's content of a mount point into an empty volume.

Another container may already use the volume while it is filled. So the volume's directory itself is
never replaced. Each entry is created under a temporary name, completed, and then renamed, but only
if its own name is free. So nothing that a container has written is replaced, and nobody sees a part
of a file.

A marker beside the volume exists from before the first entry until all entries are on the disk. If
the daemon finds a marker after a crash, it completes the content in the same way. The caller makes
several containers that want to fill the same volume wait for each other. In addition a file lock
refuses a second copy while a former one, which was given up because it took too long, is still
running. All functions block.

Source: Docker's "Populate a volume using a container": an empty volume gets the content, and even
if the image's directory is empty, its owner and mode.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from disk.files import sync_directory
from proto.system import linux
from proto.system.paths import path_exists
from worker.files import beneath, kernel
from worker.files.tree import Cursor, remove

MARK = "filling"
_SEEDED = "seeded"
# The temporary name of an entry while it is created.
UNFINISHED = ".swarm-filling"
_COPY_BYTES = 1 << 22
# These attributes are labels of the machine that created the file, and mean nothing on a copy.
_FOREIGN_ATTRIBUTES = frozenset({"security.selinux", "security.ima", "security.evm"})
# The errors of file systems that lack a system call; the data is then copied in another way.
_NOT_OFFERED = frozenset({errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EXDEV, errno.EPERM})


def is_begun(record: Path) -> bool:
    """Tell whether a copy into a volume has begun and is not complete.

    `record` is the directory with the marker.
    """
    return path_exists(record / MARK)


def is_seeded(record: Path) -> bool:
    """Tell whether a volume has had content, so that it gets no seed even if it is empty."""
    return path_exists(record / _SEEDED)


def mark_seeded(record: Path) -> None:
    """Keep a volume from ever getting a seed."""
    if not is_seeded(record):
        (record / _SEEDED).touch()
        sync_directory(record)


def is_due(volume: str, record: Path) -> bool:
    """Tell whether `fill` may have something to do for the volume at a path."""
    return is_begun(record) or _is_empty(volume)


def fill(content: int | None, volume: int, record: Path, after_step: Callable[[str], None]) -> None:
    """Fill a volume if it is empty, or complete a copy that a crash has interrupted.

    Args:
        content: the open directory of the image, or None if the image has none at this path.
        volume: the open directory of the volume.
        record: the directory that contains the marker; containers do not see it.
        after_step: called with the name of each step; tests simulate crashes there.

    Raises:
        OSError: the disk refuses, and the marker stays; or, with EBUSY, another thread is still
            filling the volume.
    """
    if content is None or not (is_begun(record) or _is_empty(volume)):
        return
    with _alone(record):
        _fill(content, volume, record, after_step)


@contextlib.contextmanager
def _alone(record: Path) -> Iterator[None]:
    """Lock the volume, so that only one thread fills it, including those that were given up.

    Raises:
        OSError: EBUSY, another thread is filling the volume.
    """
    descriptor = os.open(record, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise OSError(errno.EBUSY, "an earlier attempt is still copying the content") from error
        yield
    finally:
        os.close(descriptor)


def _fill(content: int, volume: int, record: Path, after_step: Callable[[str], None]) -> None:
    is_again = is_begun(record)
    status = os.fstat(content)
    if not is_again and _is_empty(content):
        _copy_attributes(content, volume, status)
        return
    if not is_again:
        (record / MARK).touch()
        sync_directory(record)
    after_step("volume marked")
    _copy_attributes(content, volume, status)
    _Copy(content, volume, after_step, is_again=is_again).run()
    _set_times(volume, status)
    kernel.sync_filesystem(volume)
    after_step("volume filled")
    (record / MARK).unlink()
    sync_directory(record)
    after_step("volume unmarked")


def _is_empty(directory: int | str) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is None


class _CopiedDirectory(msgspec.Struct):
    """A directory that is being copied: its remaining subdirectories, and its times."""

    directories: list[str]
    status: os.stat_result
    is_ours: bool


class _Copy:
    """Copies a tree, with one open directory in the source and one in the target."""

    def __init__(
        self, content: int, volume: int, after_step: Callable[[str], None], *, is_again: bool
    ) -> None:
        self._content = content
        self._volume = volume
        self._after_step = after_step
        self._is_again = is_again
        # Files with several names (hard links): for each inode, the path of the first copy.
        self._links: dict[tuple[int, int], str] = {}
        self._path: list[str] = []

    def run(self) -> None:
        """Copy everything that the volume does not have yet."""
        with Cursor(self._content) as source, Cursor(self._volume) as target:
            levels = [self._level(source, target, is_ours=False)]
            while levels:
                level = levels[-1]
                if not level.directories:
                    levels.pop()
                    if level.is_ours:
                        _set_times(target.fd, level.status)
                    if levels:
                        source.leave()
                        target.leave()
                        self._path.pop()
                    continue
                name = level.directories.pop()
                is_ours = self._directory(source.fd, target.fd, name)
                try:
                    target.enter(name)
                except OSError as error:
                    # A container has replaced or removed the directory meanwhile.
                    if error.errno in {errno.ENOTDIR, errno.ELOOP, errno.ENOENT}:
                        continue
                    raise
                source.enter(name)
                self._path.append(name)
                levels.append(self._level(source, target, is_ours=is_ours))

    def _level(self, source: Cursor, target: Cursor, *, is_ours: bool) -> _CopiedDirectory:
        """Copy everything in a directory except its subdirectories, and list those."""
        if self._is_again:
            remove(UNFINISHED, dir_fd=target.fd)
        level = _CopiedDirectory([], os.fstat(source.fd), is_ours)
        with os.scandir(source.fd) as entries:
            for entry in entries:
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode):
                    level.directories.append(entry.name)
                elif not _exists(entry.name, target.fd):
                    self._entry(source.fd, target.fd, entry.name, status)
                    self._after_step("volume entry")
        return level

    def _entry(self, source: int, target: int, name: str, status: os.stat_result) -> None:
        if status.st_nlink > 1 and self._is_linked(target, name, status):
            return
        if stat.S_ISREG(status.st_mode):
            _make_file(source, target, name)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(name, dir_fd=source), UNFINISHED, dir_fd=target)
            os.chown(UNFINISHED, status.st_uid, status.st_gid, dir_fd=target, follow_symlinks=False)
            times = (status.st_atime_ns, status.st_mtime_ns)
            os.utime(UNFINISHED, ns=times, dir_fd=target, follow_symlinks=False)
        else:
            _make_special(target, status)
        _put_in_place(target, name)

    def _is_linked(self, target: int, name: str, status: os.stat_result) -> bool:
        """Create a hard link to a file that was already copied; False if that is not possible."""
        inode = (status.st_dev, status.st_ino)
        first = self._links.setdefault(inode, "/".join([*self._path, name]))
        directory, _, first_name = first.rpartition("/")
        try:
            place = beneath.open_beneath(self._volume, directory or ".", os.O_PATH | os.O_DIRECTORY)
        except OSError:
            return False
        try:
            os.link(first_name, name, src_dir_fd=place, dst_dir_fd=target, follow_symlinks=False)
        except FileExistsError:
            return True
        except OSError:
            # This is the file's first name, or a container has removed the first copy.
            return False
        finally:
            os.close(place)
        return True

    @staticmethod
    def _directory(source: int, target: int, name: str) -> bool:
        """Create a directory with its owner and mode; False if its name is taken."""
        if _exists(name, target):
            return False
        os.mkdir(UNFINISHED, 0o700, dir_fd=target)
        descriptor = beneath.open_beneath(source, name, os.O_RDONLY | os.O_DIRECTORY)
        try:
            made = os.open(
                UNFINISHED,
                os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC,
                dir_fd=target,
            )
            try:
                _copy_attributes(descriptor, made, os.fstat(descriptor))
            finally:
                os.close(made)
        finally:
            os.close(descriptor)
        return _put_in_place(target, name)


def _exists(name: str, directory: int) -> bool:
    try:
        os.stat(name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return False
    return True


def _make_file(source: int, target: int, name: str) -> None:
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    original = os.open(name, flags, dir_fd=source)
    try:
        status = os.fstat(original)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        copy = os.open(UNFINISHED, flags, 0o600, dir_fd=target)
        try:
            copy_data(original, copy, status.st_size)
            _copy_attributes(original, copy, status)
            _set_times(copy, status)
        finally:
            os.close(copy)
    finally:
        os.close(original)


def _make_special(target: int, status: os.stat_result) -> None:
    kind = stat.S_IFMT(status.st_mode)
    os.mknod(UNFINISHED, kind | 0o600, status.st_rdev, dir_fd=target)
    # A container may replace the entry at any time, so owner and mode are set by a descriptor.
    made = os.open(UNFINISHED, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=target)
    try:
        if stat.S_IFMT(os.fstat(made).st_mode) != kind:
            raise OSError(errno.ESTALE, "an entry was replaced while it was created", UNFINISHED)
        path = f"/proc/self/fd/{made}"
        os.chown(path, status.st_uid, status.st_gid)
        os.chmod(path, stat.S_IMODE(status.st_mode))  # noqa: PTH101 -- of a descriptor
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    finally:
        os.close(made)


def _put_in_place(directory: int, name: str) -> bool:
    """Rename a finished entry to its own name; if that is taken, delete it and return False."""
    try:
        try:
            kernel.rename_without_replacing(directory, UNFINISHED, name)
        except OSError as error:
            if error.errno not in _NOT_OFFERED:
                raise
            _put_in_place_by_hand(directory, name)
    except FileExistsError:
        remove(UNFINISHED, dir_fd=directory)
        return False
    return True


def _put_in_place_by_hand(directory: int, name: str) -> None:
    """Do the same on file systems such as NFS, whose rename cannot refuse to replace a file.

    A hard link never replaces a file.
    """
    try:
        os.link(UNFINISHED, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
    except PermissionError:
        # Directories cannot have hard links. So an empty directory is created first, which the
        # finished one then replaces.
        os.mkdir(name, 0o700, dir_fd=directory)
        os.rename(UNFINISHED, name, src_dir_fd=directory, dst_dir_fd=directory)
    else:
        os.unlink(UNFINISHED, dir_fd=directory)


def copy_data(source: int, target: int, size: int) -> None:
    """Copy a file's data; holes in the file stay holes."""
    end = 0
    while end < size:
        try:
            start = os.lseek(source, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                break
            raise
        end = os.lseek(source, start, os.SEEK_HOLE)
        _copy_range(source, target, start, end)
    os.ftruncate(target, size)


def _copy_range(source: int, target: int, start: int, end: int) -> None:
    os.lseek(target, start, os.SEEK_SET)
    is_shared = True
    while start < end:
        count = min(end - start, _COPY_BYTES)
        if is_shared:
            try:
                done = linux.copy_file_range(source, target, count, start)
            except OSError as error:
                if error.errno not in _NOT_OFFERED:
                    raise
                is_shared = False
                continue
        else:
            done = os.sendfile(target, source, start, count)
        if not done:
            return
        start += done


def _copy_attributes(source: int, target: int, status: os.stat_result) -> None:
    """Copy owner, extended attributes and mode between open files."""
    # A change of the owner clears the set-user-ID bit and capabilities, so these are set later.
    os.fchown(target, status.st_uid, status.st_gid)
    for name in os.listxattr(source):
        if name.startswith("trusted.") or name in _FOREIGN_ATTRIBUTES:
            continue
        try:
            os.setxattr(target, name, os.getxattr(source, name))
        except OSError as error:
            # Some file systems do not support all kinds of attributes.
            if error.errno not in {errno.ENOTSUP, errno.EPERM, errno.ENODATA}:
                raise
    os.fchmod(target, stat.S_IMODE(status.st_mode))


def _set_times(target: int, status: os.stat_result) -> None:
    with contextlib.suppress(PermissionError):
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))
