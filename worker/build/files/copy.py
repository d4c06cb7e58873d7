"""Copies scanned files into the root of a step, and extracts archives there. This blocks.

Links in the destination argument are followed inside the root. Below it no link is followed: a
file replaces a link, and a directory cannot be copied onto one. Directories are merged.

Creating a file through an overlay takes half as long again as creating it in the upper directory.
That must not be changed while it is mounted, so files in new directories can be left for later.

Source: the Dockerfile reference, "COPY" and "ADD"; the results of BuildKit 0.13.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
import tarfile
import threading
from pathlib import Path

from proto.errors import InvalidError
from proto.system import linux
from proto.text import quoted
from worker.build.files import paths
from worker.build.files.modes import ModeChange
from worker.build.files.paths import ROOT
from worker.build.files.scan import File, Match
from worker.images.layers.compression import decompressed
from worker.images.layers.unpack import FileUnpacker
from worker.images.work import StoppedError, Watched

DIRECTORY_MODE = 0o755
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_CHUNK_BYTES = 16 << 20
# What the umask of 022 or a change of the owner takes away.
_UNSAFE_BITS = 0o7022

Owner = tuple[int, int]


def make_directories(root: int, path: str, owner: Owner | None) -> None:
    """Create what is missing of a resolved path.

    Raises:
        InvalidError: a part of it is not a directory.
    """
    here = ROOT
    for name in path.split("/"):
        here = paths.join(here, name)
        status = paths.lstat(root, here)
        if status is None:
            os.mkdir(here, DIRECTORY_MODE, dir_fd=root)
            if owner is not None:
                os.chown(here, *owner, dir_fd=root)
        elif not stat.S_ISDIR(status.st_mode):
            raise InvalidError(f"cannot create {quoted('/' + path)}: /{here} is not a directory")


class Copier:
    """Writes the files of one instruction.

    Attributes:
        directory_owner: the owner of the missing directories of the destination, if they have one.
        has_extracted: whether a source was an archive.
        defers: whether `copy` may leave files to `finish`. Only the last source may do so, since
            a later one could replace them.
    """

    def __init__(
        self, root: int, destination: str, mode: ModeChange, scratch: Path, stop: threading.Event
    ) -> None:
        """Copy to `destination`, an absolute path, which ends in `/` if it must be a directory."""
        self._root = root
        self._destination = destination
        self._mode = mode
        self._scratch = scratch
        self._stop = stop
        self._linked: dict[tuple[int, int], str] = {}
        # A directory with the set-group-ID bit gives new files its group.
        self._inherits_group = False
        self.directory_owner: Owner | None = None
        self.has_extracted = False
        self.defers = False
        self._deferred: list[tuple[int, str, str, File, Owner | None]] = []
        self._new_directories: dict[str, File] = {}

    def copy(self, source: int, match: Match, owner: Owner | None) -> None:
        """Copy a file, or the content of a directory. Without `owner`, files keep theirs.

        Raises:
            InvalidError: a file and a directory have the same name.
        """
        first, root = match.files[0], self._root
        is_directory = stat.S_ISDIR(first.status.st_mode)
        target = paths.resolve(root, self._destination)
        if self.defers and is_directory and paths.lstat(root, target) is None:
            self._new_directories[target] = first
        if is_directory or self._destination.endswith(("/", "/.")):
            make_directories(root, target, self.directory_owner)
        present = paths.lstat(root, target)
        if not is_directory and present is not None and stat.S_ISDIR(present.st_mode):
            target = paths.join(target, match.name)
        parent = target if is_directory else posixpath.dirname(target) or ROOT
        make_directories(root, parent, self.directory_owner)
        self._inherits_group = bool(os.stat(parent, dir_fd=root).st_mode & stat.S_ISGID)
        self._linked.clear()
        directories = [(target, first)] if is_directory and target != ROOT else []
        for file in match.files[is_directory:]:
            if self._stop.is_set():
                raise StoppedError
            path = paths.join(target, file.path)
            if stat.S_ISREG(file.status.st_mode):
                self._add_file(source, paths.join(match.resolved, file.path), path, file, owner)
            elif not stat.S_ISDIR(file.status.st_mode):
                self._special(path, file, owner)
            elif self._directory(path, file, owner):
                directories.append((path, file))
        for path, file in directories:
            self._set_time(path, file)

    def finish(self, upper: int) -> None:
        """Write the deferred files into the layer's own directory, which is no longer mounted."""
        self._root = upper
        for arguments in self._deferred:
            if self._stop.is_set():
                raise StoppedError
            self._regular(*arguments)
        for path, file in self._new_directories.items():
            self._set_time(path, file)

    def _directory(self, path: str, file: File, owner: Owner | None) -> bool:
        """Create or merge a directory; return whether it takes the source's attributes."""
        present = paths.lstat(self._root, path)
        if present is None:
            os.mkdir(path, dir_fd=self._root)
            if self.defers:
                self._new_directories[path] = file
        elif not stat.S_ISDIR(present.st_mode):
            raise InvalidError(f"cannot copy to non-directory: {quoted('/' + path)}")
        is_taken = present is None or not file.is_implied
        if is_taken:
            self._set_attributes(path, file, owner)
        if os.stat(path, dir_fd=self._root).st_mode & stat.S_ISGID:
            self._inherits_group = True
        return is_taken

    def _add_file(self, source: int, name: str, path: str, file: File, owner: Owner | None) -> None:
        # Another name of a file with hard links may be outside of the new directories.
        if file.status.st_nlink == 1 and path.rpartition("/")[0] in self._new_directories:
            self._deferred.append((source, name, path, file, owner))
        else:
            self._regular(source, name, path, file, owner)

    def _regular(self, source: int, name: str, path: str, file: File, owner: Owner | None) -> None:
        status = file.status
        if status.st_nlink > 1:
            first = self._linked.setdefault((status.st_dev, status.st_ino), path)
            if first != path:
                self._make_way(path)
                os.link(first, path, src_dir_fd=self._root, dst_dir_fd=self._root)
                return
        mode = self._mode(status.st_mode)
        try:
            target = os.open(path, _CREATE_FLAGS, mode & 0o777, dir_fd=self._root)
        except FileExistsError:
            self._make_way(path)
            target = os.open(path, _CREATE_FLAGS, mode & 0o777, dir_fd=self._root)
        try:
            if status.st_size:
                self._write(source, name, target, status.st_size)
            owner = owner or (status.st_uid, status.st_gid)
            if owner != (0, 0) or self._inherits_group:
                os.fchown(target, *owner)
            if mode & _UNSAFE_BITS:
                os.fchmod(target, mode)
            for key, value in file.attributes:
                _set_attribute(target, key, value)
            os.utime(target, ns=(status.st_mtime_ns, status.st_mtime_ns))
        finally:
            os.close(target)

    def _write(self, source: int, name: str, target: int, size: int) -> None:
        descriptor = os.open(name, _READ_FLAGS, dir_fd=source)
        try:
            offset = 0
            while offset < size and (count := copy_range(descriptor, target, offset, size)):
                if self._stop.is_set():
                    raise StoppedError
                offset += count
        finally:
            os.close(descriptor)

    def _special(self, path: str, file: File, owner: Owner | None) -> None:
        self._make_way(path)
        kind = stat.S_IFMT(file.status.st_mode)
        if kind == stat.S_IFLNK:
            os.symlink(file.content, os.fsencode(path), dir_fd=self._root)
        else:
            # An archive cannot hold a socket, so it becomes an empty file.
            kind = stat.S_IFREG if kind == stat.S_IFSOCK else kind
            os.mknod(path, kind | 0o600, file.status.st_rdev, dir_fd=self._root)
        self._set_attributes(path, file, owner)
        self._set_time(path, file)

    def _make_way(self, path: str) -> None:
        try:
            os.unlink(path, dir_fd=self._root)
        except FileNotFoundError:
            return
        except IsADirectoryError:
            raise InvalidError(
                f"cannot replace the directory {quoted('/' + path)} with a file"
            ) from None

    def _set_attributes(self, path: str, file: File, owner: Owner | None) -> None:
        uid, gid = owner or (file.status.st_uid, file.status.st_gid)
        os.chown(path, uid, gid, dir_fd=self._root, follow_symlinks=False)
        if not stat.S_ISLNK(file.status.st_mode):
            os.chmod(path, self._mode(file.status.st_mode), dir_fd=self._root)
            for key, value in file.attributes:
                _set_attribute(paths.of_descriptor(self._root, path), key, value)

    def _set_time(self, path: str, file: File) -> None:
        moment = file.status.st_mtime_ns
        os.utime(path, ns=(moment, moment), dir_fd=self._root, follow_symlinks=False)

    def extract(self, source: int, match: Match) -> bool:
        """Extract a tar archive, whose entries keep their owners; False if it is something else.

        Raises:
            InvalidError: the archive is damaged, or an entry would leave the destination.
        """
        if not stat.S_ISREG(match.files[0].status.st_mode):
            return False
        what = f"the archive {quoted(match.name)}"
        with os.fdopen(os.open(match.resolved, _READ_FLAGS, dir_fd=source), "rb") as file:
            if not _is_archive(Watched(file, self._stop), what):
                return False
            file.seek(0)
            target = paths.resolve(self._root, self._destination)
            make_directories(self._root, target, self.directory_owner)
            place = os.open(target, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=self._root)
            with contextlib.ExitStack() as stack:
                stack.callback(os.close, place)
                plain = stack.enter_context(decompressed(Watched(file, self._stop), what))
                # As in Docker, links in the archive cannot lead out of the destination.
                unpacker = FileUnpacker(place, b"", self._scratch, what, keeps_kinds=False)
                stack.enter_context(unpacker).unpack(Watched(plain, self._stop))
        self.has_extracted = True
        return True


def copy_range(source: int, target: int, offset: int, end: int) -> int:
    """Append the next piece of a file to another one, in the kernel; return its length."""
    count = min(end - offset, _CHUNK_BYTES)
    if count < _CHUNK_BYTES:
        return os.sendfile(target, source, offset, count)
    try:
        # Some file systems share the blocks instead of copying them.
        return linux.copy_file_range(source, target, count, offset)
    except OSError as error:
        if error.errno not in {errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.ENOTSUP}:
            raise
        return os.sendfile(target, source, offset, count)


def _set_attribute(file: int | str, key: str, value: bytes) -> None:
    try:
        os.setxattr(file, key, value)
    except OSError as error:
        if error.errno != errno.ENOTSUP:  # Some file systems have no attributes of users.
            raise


def _is_archive(file: Watched, what: str) -> bool:
    """Tell whether a file, compressed or not, begins with a tar header."""
    block = b""
    with decompressed(file, what) as plain:
        try:
            while len(block) < tarfile.BLOCKSIZE and (
                data := plain.read(tarfile.BLOCKSIZE - len(block))
            ):
                block += data
            tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
        except InvalidError, tarfile.HeaderError:
            return False
    return True
