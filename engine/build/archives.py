"""Unpacks contexts that arrive as tar archives, and reads files in contexts.

An archive is untrusted. It is unpacked into a new directory, and the type of every path in that is
known, so nothing is written through a link. Owners, devices and extended attributes are dropped.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

from engine.build.contexts import BLOCK_BYTES, CREATE_FLAGS, create_special, write_all
from engine.build.listing import check_count
from proto.deployments.buildwire import DOCKERFILE_BYTES_MAX
from proto.errors import InvalidError
from proto.text import quoted, system_reason
from worker.files.beneath import open_regular
from worker.images.layers.compression import decompressed
from worker.images.layers.tarstream import data_of, lexical_parts, members_of
from worker.images.work import Reader

_WHAT = "the build context"
_PATH_BYTES_MAX = 4095
_TIME_SECONDS_MAX = 2**33
_CHECK_BYTES = 4 * 1024 * 1024
_ENTRY_ERRNOS = frozenset({errno.ENAMETOOLONG, errno.ENOENT, errno.EMLINK})


def unpack_context(source: Reader, directory: Path, check_disk: Callable[[int], None]) -> None:
    """Unpack an archive, which may be compressed, into an empty directory; this blocks.

    Raises:
        InvalidError: the archive is damaged, or an entry leads out of the context.
        ResourceExhaustedError: the disk's reserve is reached.
    """
    root = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        unpacker = _Unpacker(root, check_disk)
        with (
            decompressed(source, _WHAT) as plain,
            members_of(plain, _WHAT, is_end_optional=True) as (archive, members),
        ):
            for count, member in enumerate(_until_end(members), 1):
                check_count(count)
                unpacker.add(archive, member)
        unpacker.finish()
    finally:
        os.close(root)


def _until_end(members: Iterator[tarfile.TarInfo]) -> Iterator[tarfile.TarInfo]:
    """Accept an archive that ends right after a file's content, as `docker build -f -` sends it."""
    with contextlib.suppress(tarfile.ReadError):  # Damaged headers raise another error.
        yield from members


class _Unpacker:
    def __init__(self, root: int, check_disk: Callable[[int], None]) -> None:
        self._root = root
        self._check_disk = check_disk
        self._unchecked_bytes = 0
        self._types = {"": stat.S_IFDIR}
        self._directories: dict[str, tuple[int, float]] = {}

    def add(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        path = _path_of(member.name)
        if not path or member.ischr() or member.isblk():
            return
        try:
            self._reserve(member.size)
            self._create_parents(path)
            self._create(archive, member, path)
        except OSError as error:
            if error.errno not in _ENTRY_ERRNOS:
                raise
            raise _refused(path, f"cannot be created: {system_reason(error)}") from error

    def _reserve(self, size_bytes: int) -> None:
        self._unchecked_bytes += size_bytes + BLOCK_BYTES
        if self._unchecked_bytes >= _CHECK_BYTES:
            self._check_disk(self._unchecked_bytes)
            self._unchecked_bytes = 0

    def _create_parents(self, path: str) -> None:
        missing = []
        while (path := path.rpartition("/")[0]) not in self._types:
            missing.append(path)
        if self._types[path] != stat.S_IFDIR:
            raise _refused(path, "is not a directory, but has entries below it")
        for parent in reversed(missing):
            self._reserve(0)
            self._create_directory(parent, 0o755, 0)

    def _create_directory(self, path: str, mode: int, mtime: float) -> None:
        if path not in self._types:
            check_count(len(self._types))
            os.mkdir(path, 0o700, dir_fd=self._root)
            self._types[path] = stat.S_IFDIR
        self._directories[path] = (mode, mtime)

    def _create(self, archive: tarfile.TarFile, member: tarfile.TarInfo, path: str) -> None:
        root, mode = self._root, member.mode & 0o7777
        mtime = member.mtime if 0 <= member.mtime < _TIME_SECONDS_MAX else 0
        if self._types.get(path) == stat.S_IFDIR:
            if not member.isdir():
                raise _refused(path, "is both a directory and a file")
        elif self._types.pop(path, None) is not None:
            os.unlink(path, dir_fd=root)  # As in tar, the last entry with a name counts.
        if member.isdir():
            self._create_directory(path, mode, mtime)
        elif member.islnk():
            target = _path_of(member.linkname)
            if self._types.get(target, stat.S_IFDIR) == stat.S_IFDIR:
                raise _refused(path, "is a hard link to something that is not a file before it")
            os.link(target, path, src_dir_fd=root, dst_dir_fd=root, follow_symlinks=False)
            self._types[path] = self._types[target]
        elif member.issym() or member.isfifo():
            if "\0" in member.linkname:
                raise _refused(path, "has a null character in its target")
            kind = stat.S_IFLNK if member.issym() else stat.S_IFIFO
            create_special(root, path, kind | mode, member.linkname)
            self._types[path] = kind
            os.utime(path, (mtime, mtime), dir_fd=root, follow_symlinks=False)
        else:
            self._write(archive, member, path, (mode, mtime))

    def _write(
        self,
        archive: tarfile.TarFile,
        member: tarfile.TarInfo,
        path: str,
        attributes: tuple[int, float],
    ) -> None:
        mode, mtime = attributes
        descriptor = os.open(path, CREATE_FLAGS, 0o600, dir_fd=self._root)
        try:
            self._types[path] = stat.S_IFREG
            for offset, data in data_of(archive, member):
                if member.sparse is not None:
                    os.lseek(descriptor, offset, os.SEEK_SET)
                write_all(descriptor, data)
            if member.sparse is not None:
                os.ftruncate(descriptor, member.size)
            os.fchmod(descriptor, mode)
            os.utime(descriptor, (mtime, mtime))
        finally:
            os.close(descriptor)

    def finish(self) -> None:
        for path, (mode, mtime) in self._directories.items():
            os.chmod(path, mode, dir_fd=self._root)
            os.utime(path, (mtime, mtime), dir_fd=self._root)


def _path_of(name: str) -> str:
    if "\0" in name or len(name) > _PATH_BYTES_MAX:
        raise _refused(name, "has an invalid name")
    if (parts := lexical_parts(name)) is None:
        raise _refused(name, "leads out of the context")
    return os.fsdecode(b"/".join(parts))


def _refused(path: str, reason: str) -> InvalidError:
    return InvalidError(f"{quoted(path)} in {_WHAT} {reason}")


def read_in_context(directory: Path, path: str) -> bytes | None:
    """Read a Dockerfile or an ignore file; None if there is none. Links stay in the context."""
    with contextlib.ExitStack() as stack:
        root = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        stack.callback(os.close, root)
        try:
            descriptor = open_regular(root, path)
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            raise InvalidError(f"cannot read {quoted(path)}: {system_reason(error)}") from error
        if descriptor is None:
            return None
        data = stack.enter_context(os.fdopen(descriptor, "rb")).read(DOCKERFILE_BYTES_MAX + 1)
    check_file_size(path, len(data))
    return data


def check_file_size(path: str, size_bytes: int) -> None:
    """Reject a Dockerfile or an ignore file that is too large."""
    if size_bytes > DOCKERFILE_BYTES_MAX:
        raise InvalidError(f"{quoted(path)} is larger than {DOCKERFILE_BYTES_MAX} bytes")
