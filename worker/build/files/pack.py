"""Writes the directory of a layer as an uncompressed tar archive, and computes its digest.

Equal directories give equal archives: entries are sorted, and have numeric owners and whole
seconds. Whiteouts and opaque directories of overlayfs become the markers of the OCI format.
Sockets, ACLs and fractions of seconds are not archived, and are removed from the directory, so that
it equals the archive. This blocks.

Source: OCI image specification, "Image Layer Filesystem Changeset".
"""

from __future__ import annotations

import hashlib
import os
import stat
import tarfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

import msgspec

from proto.errors import InvalidError
from proto.text import quoted
from worker.build.files import normalize, paths
from worker.files import kernel, packing, tree
from worker.images.work import StoppedError

_WHITEOUT = ".wh."
_OPAQUE = ".wh..wh..opq"
_CHUNK_BYTES = 1 << 20
# The kernel is asked to write each such part to the disk, so that the final sync finds little.
_WRITEBACK_BYTES = 32 << 20
# From this size on, the layer's files are synced while they are archived, for the same reason.
_EARLY_SYNC_BYTES = 4 << 20
# Reading must not change the access time, for which the inode would be written again.
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NOATIME | os.O_CLOEXEC
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}


class Packed(msgspec.Struct, frozen=True):
    """The digest and the length of an archive, and the size of its regular files.

    `warnings` tell the user what the archive does not keep.
    """

    diff_id: str
    tar_bytes: int
    size_bytes: int
    warnings: tuple[str, ...] = ()


def pack(
    directory: Path,
    blob: Path,
    stop: threading.Event,
    check_room: Callable[[int], None],
    time_of: Callable[[int], int] = int,
) -> Packed:
    """Archive a directory. `time_of` converts times, and `check_room` precedes large writes.

    Raises:
        InvalidError: a name is reserved by the format, or a path is too long.
    """
    top = os.open(directory, tree.DIRECTORY_FLAGS)
    try:
        with (
            blob.open("wb") as file,
            ThreadPoolExecutor(2) as writer,
            tree.Cursor(top, crosses_mounts=False) as cursor,
        ):
            return _Archive(_Output(file, writer), stop, check_room, time_of).write(cursor)
    finally:
        os.close(top)


def _list_entries(directory: int) -> Iterator[tuple[str, bool]]:
    """Return the sorted names in a directory, each with whether it is a regular file."""
    with os.scandir(directory) as entries:
        return iter(sorted((e.name, e.is_file(follow_symlinks=False)) for e in entries))


class _Output:
    """Hashes and writes an archive. Each piece is written while the next is read and hashed."""

    def __init__(self, file: BinaryIO, writer: Executor) -> None:
        self.hash = hashlib.sha256()
        self.size_bytes = 0
        self._file = file
        self._writer = writer
        self._writing: Future[None] | None = None
        self._syncing: Future[None] | None = None
        self._written_back = 0

    def add(self, data: bytes | bytearray, *, is_last: bool = False) -> None:
        self.hash.update(data)
        self.size_bytes += len(data)
        if self._syncing is None and self.size_bytes >= _EARLY_SYNC_BYTES:
            self._syncing = self._writer.submit(kernel.sync_filesystem, self._file.fileno())
        if self._writing is not None:
            self._writing.result()
        if is_last:
            self._write(data)
            if self._syncing is not None:
                self._syncing.result()  # The kernel would not report an error to the next sync.
        else:
            self._writing = self._writer.submit(self._write, data)

    def _write(self, data: bytes | bytearray) -> None:
        self._file.write(data)
        if (count := self._file.tell() - self._written_back) >= _WRITEBACK_BYTES:
            os.posix_fadvise(self._file.fileno(), self._written_back, count, os.POSIX_FADV_DONTNEED)
            self._written_back += count


class _Archive:
    def __init__(
        self,
        output: _Output,
        stop: threading.Event,
        check_room: Callable[[int], None],
        time_of: Callable[[int], int],
    ) -> None:
        self._output = output
        self._stop = stop
        self._check_room = check_room
        self._time_of = time_of
        self._buffer = bytearray()
        self._linked: dict[int, str] = {}
        self._size_bytes = 0
        # For each kind of attribute that was dropped: the first path, and the number of files.
        self._dropped: dict[str, tuple[str, int]] = {}

    def write(self, cursor: tree.Cursor) -> Packed:
        levels = [("", _list_entries(cursor.fd))]
        while levels:
            above, names = levels[-1]
            name, is_regular = next(names, ("", False))
            if not name:
                levels.pop()
                if levels:
                    cursor.leave()
            elif self._entry(cursor.fd, above, name, is_regular=is_regular):
                cursor.enter(name)
                levels.append((f"{above}{name}/", _list_entries(cursor.fd)))
        output = self._output
        output.add(self._buffer + bytes(2 * tarfile.BLOCKSIZE), is_last=True)
        warnings = tuple(
            f"images do not keep {kind}: removed from {quoted('/' + path)}"
            + (f" and {count - 1} more" if count > 1 else "")
            for kind, (path, count) in self._dropped.items()
        )
        diff_id = f"sha256:{output.hash.hexdigest()}"
        return Packed(diff_id, output.size_bytes, self._size_bytes, warnings)

    def _take_attributes(
        self, info: tarfile.TarInfo, file: str, status: os.stat_result
    ) -> os.stat_result:
        """Add a file's extended attributes to its header, or remove them; return its new status."""
        names = normalize.list_attributes(file)
        if not names:
            return status
        has_attributes = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
        # An extended header has no empty values, and its keys end at the first equals sign.
        kept = {
            key: value
            for key, value in (paths.attributes_of(file) if has_attributes else ())
            if value and "=" not in key
        }
        info.pax_headers = {
            f"SCHILY.xattr.{key}": value.decode("utf-8", "surrogateescape")
            for key, value in kept.items()
        }
        dropped = [name for name in names if name not in kept]
        normalize.remove_attributes(file, status.st_mode, dropped)
        kinds = {
            "ACLs" if name in normalize.ACLS else "some extended attributes" for name in dropped
        }
        for kind in sorted(kinds):
            first, count = self._dropped.get(kind, (info.name, 0))
            self._dropped[kind] = (first, count + 1)
        return os.lstat(file)

    def _entry(self, directory: int, above: str, name: str, *, is_regular: bool) -> bool:
        """Write an entry; return whether it is a directory."""
        path = above + name
        if name.startswith(_WHITEOUT):
            raise InvalidError(
                f"an image cannot hold {quoted('/' + path)}: the prefix .wh. is reserved"
            )
        if len(path) > packing.PATH_CHARACTERS_MAX:
            raise InvalidError(f"the directories in {quoted('/' + path)} are nested too deeply")
        if len(self._buffer) >= _CHUNK_BYTES or self._stop.is_set():
            self._flush()
        if is_regular:
            file = os.open(name, _READ_FLAGS, dir_fd=directory)
            try:
                self._regular(directory, name, path, file)
            finally:
                os.close(file)
            return False
        status = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if stat.S_ISSOCK(status.st_mode):
            before = os.fstat(directory)
            os.unlink(name, dir_fd=directory)
            os.utime(directory, ns=(before.st_atime_ns, before.st_mtime_ns))
            return False
        if packing.is_whiteout(status):
            self._buffer += packing.encode_header(tarfile.TarInfo(above + _WHITEOUT + name))
            return False
        info = self._describe(directory, name, path, status, may_have_attributes=True)
        if info.issym():
            info.linkname = os.readlink(name, dir_fd=directory)
        elif not info.isdir():
            info.devmajor, info.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
        self._buffer += packing.encode_header(info)
        if info.isdir() and packing.is_opaque(directory, name):
            self._buffer += packing.encode_header(tarfile.TarInfo(f"{path}/{_OPAQUE}"))
        return info.isdir()

    def _describe(
        self,
        directory: int,
        name: str,
        path: str,
        status: os.stat_result,
        *,
        may_have_attributes: bool,
    ) -> tarfile.TarInfo:
        """Return a file's header, and remove from the file what that cannot hold."""
        info = tarfile.TarInfo(path)
        normalize.truncate_time(directory, name, status.st_mtime_ns)
        if may_have_attributes:
            status = self._take_attributes(info, paths.of_descriptor(directory, name), status)
        info.type, info.mode = _TYPES[stat.S_IFMT(status.st_mode)], stat.S_IMODE(status.st_mode)
        info.uid, info.gid = status.st_uid, status.st_gid
        info.mtime = self._time_of(max(status.st_mtime_ns // 10**9, 0))
        return info

    def _regular(self, directory: int, name: str, path: str, file: int) -> None:
        status = os.fstat(file)
        # Asking by the descriptor saves the slow lookup of a path through /proc.
        has_attributes = bool(normalize.list_attributes(file))
        info = self._describe(directory, name, path, status, may_have_attributes=has_attributes)
        if status.st_nlink > 1:
            first = self._linked.setdefault(status.st_ino, path)
            if first != path:
                info.type, info.linkname, info.pax_headers = tarfile.LNKTYPE, first, {}
                self._buffer += packing.encode_header(info)
                return
        left = info.size = status.st_size
        self._size_bytes += left
        if left > _CHUNK_BYTES:
            self._check_room(left)
        self._buffer += packing.encode_header(info)
        while left:
            data = os.read(file, min(left, _CHUNK_BYTES))
            assert data, "a file of a layer has shrunk"
            left -= len(data)
            if len(data) == _CHUNK_BYTES:
                self._flush(data)
            else:
                self._buffer += data
        self._buffer += bytes(-info.size % tarfile.BLOCKSIZE)

    def _flush(self, more: bytes = b"") -> None:
        if self._stop.is_set():
            raise StoppedError
        for data in (self._buffer, more):
            if data:
                self._output.add(data)
        self._buffer = bytearray()
