"""Reads a working copy, and finds what tasks have changed in it. All functions block.

<volume>/folder or file             the content, which is all that containers see
<volume>/folder.json or file.json   its `Manifest`
<volume>/written                    exists once the copy holds data
<volume>/incoming                   what is being written
<volume>/replaced                   the tasks' versions of files that a user has had replaced

So a backup, a move and the trash take the manifest along. A change of owner, mode or time is no
change of content, and neither is an empty folder. No link in the volume is followed.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import posixpath
import stat
from collections.abc import Iterator
from functools import partial

import msgspec

from proto.deployments.projects import CopyState
from proto.volumes.copies import DIRECTORY, FILE, FOLDER, LISTED_MAX, digest_content
from worker.files import beneath, tree
from worker.runtime.project import overwriting
from worker.runtime.project.manifest import Manifest
from worker.runtime.project.merging import settle_pending

WRITTEN, INCOMING, REPLACED = "written", "incoming", "replaced"
ABSENT = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})
"""The errors for a path that a task has removed, or whose folder it has replaced."""

_OTHER = "other"
_MANIFEST_BYTES_MAX = 32 * 1024 * 1024
_CHUNK_BYTES = 1 << 20
_COMPARED_BYTES_MAX = 4 * 1024 * 1024
"""How much a description reads of the files that tasks have created."""


@contextlib.contextmanager
def open_folder(volume: int | None, path: str) -> Iterator[int]:
    """Open a folder of a volume, or without one the volume itself."""
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
    if volume is None:
        folder = os.open(path, flags)
    else:
        folder = beneath.open_plain(volume, os.fsencode(path or "."), flags)
    try:
        yield folder
    finally:
        os.close(folder)


@contextlib.contextmanager
def open_copy(path: str) -> Iterator[int]:
    """Open a copy's volume while no delivery changes it, with each of its files whole."""
    with open_folder(None, path) as volume:
        # Containers can lock what they see, but not the volume's own directory.
        fcntl.flock(volume, fcntl.LOCK_EX)
        overwriting.repair(volume)
        yield volume


class Content:
    """The folder or file `top` of an open volume. Paths are relative, and "" is the top."""

    def __init__(self, volume: int, top: str) -> None:
        """Read nothing yet."""
        self.volume, self.top = volume, top
        self._stored: bytes | None = None
        self._read: dict[str, tuple[int, ...]] = {}

    def locate(self, path: str) -> str:
        """Return a path's place in the volume."""
        return posixpath.join(self.top, path) if path else self.top

    @contextlib.contextmanager
    def open_parent(self, path: str) -> Iterator[tuple[int, str]]:
        """Provide the open folder of a path, and its name in that."""
        above, name = posixpath.split(self.locate(path))
        with open_folder(self.volume, above) as parent:
            yield parent, name

    def find_status(self, path: str) -> os.stat_result | None:
        """Describe a path; None if it does not exist."""
        try:
            with self.open_parent(path) as (parent, name):
                return os.lstat(name, dir_fd=parent)
        except OSError as error:
            if error.errno in {*ABSENT, errno.ENAMETOOLONG}:
                return None
            raise

    def read_digest(self, path: str) -> str:
        """Return the digest of a path; "" if it does not exist, and `DIRECTORY` for a folder."""
        if (status := self.find_status(path)) is None:
            return ""
        if stat.S_ISDIR(status.st_mode):
            return DIRECTORY
        self._read.setdefault(path, _stamp(status))
        with self.open_parent(path) as (parent, name):
            if stat.S_ISLNK(status.st_mode):
                return digest_content([os.readlink(os.fsencode(name), dir_fd=parent)], is_link=True)
            if (descriptor := beneath.open_regular(parent, os.fsencode(name))) is None:
                return _OTHER
        with os.fdopen(descriptor, "rb", buffering=0) as file:
            return digest_content(iter(partial(file.read, _CHUNK_BYTES), b""))

    def has_changed_since_read(self, path: str) -> bool:
        """Tell whether a file has appeared or been written since its digest was first read."""
        status = self.find_status(path)
        if status is None or stat.S_ISDIR(status.st_mode):
            return False
        return self._read.get(path) != _stamp(status)

    def list_entries(self, folder: str) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the paths in a folder; none if it is gone."""
        place = posixpath.join(self.top, folder)
        try:
            with open_folder(self.volume, place) as opened, os.scandir(opened) as entries:
                for entry in entries:
                    with contextlib.suppress(FileNotFoundError):  # Its container has removed it.
                        yield posixpath.join(folder, entry.name), entry.stat(follow_symlinks=False)
        except OSError as error:
            if error.errno not in ABSENT:
                raise

    def walk(self, folder: str) -> Iterator[tuple[str, os.stat_result]]:
        """Yield all below a folder, parents first."""
        waiting = [folder]
        while waiting:
            for path, status in self.list_entries(waiting.pop()):
                yield path, status
                waiting += [path] * stat.S_ISDIR(status.st_mode)

    def list_files(self, path: str) -> Iterator[str]:
        """Yield all below a folder that is no folder."""
        return (found for found, status in self.walk(path) if not stat.S_ISDIR(status.st_mode))

    def read_manifest(self) -> Manifest | None:
        """Return the manifest; None without a valid one, so that all content counts as data."""
        try:
            descriptor = beneath.open_regular(self.volume, f"{self.top}.json")
        except FileNotFoundError:
            return None
        if descriptor is None:
            return None
        with os.fdopen(descriptor, "rb") as file:
            self._stored = file.read(_MANIFEST_BYTES_MAX)
        try:
            found = msgspec.json.decode(self._stored, type=Manifest)
        except msgspec.MsgspecError:
            return None
        if not found.has_plain_paths():
            return None
        settle_pending(found, self)
        return found

    def store_manifest(self, manifest: Manifest) -> None:
        """Replace the manifest durably, if it has changed."""
        volume, data = self.volume, msgspec.json.encode(manifest, order="sorted")
        if data == self._stored:
            return
        tree.remove(temporary := f"{self.top}.new", dir_fd=volume)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(temporary, flags, 0o600, dir_fd=volume), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.rename(temporary, f"{self.top}.json", src_dir_fd=volume, dst_dir_fd=volume)
        os.fsync(volume)
        self._stored = data


def _stamp(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns


def mark_written(volume: int) -> None:
    """Let a copy count as data from now on."""
    with contextlib.suppress(FileExistsError):
        os.mknod(WRITTEN, stat.S_IFREG | 0o600, dir_fd=volume)


def holds_data(path: str, *, is_exact: bool = False) -> bool:
    """Tell whether tasks have written to a copy. Only `is_exact` reads files that look the same."""
    with open_copy(path) as volume:
        return has_changes(volume, is_exact=is_exact)


def has_changes(volume: int, *, is_exact: bool = False) -> bool:
    """Do the same for a copy that is open."""
    names = set(os.listdir(volume))
    own = {f"{top}{ending}" for top in (FILE, FOLDER) for ending in ("", ".json", ".new")}
    if names - own - {INCOMING}:
        return True
    for content in (Content(volume, top) for top in names & {FILE, FOLDER}):
        manifest = content.read_manifest()
        if manifest is None or any(_list_changes(content, manifest, is_exact=is_exact)):
            mark_written(volume)
            return True
    return False


def describe_copy(path: str) -> CopyState:
    """Return what tasks have done to a copy."""
    with open_copy(path) as volume:
        content = Content(volume, FOLDER)
        content = content if content.find_status("") else Content(volume, FILE)
        manifest = content.read_manifest() or Manifest(folders={""})
        changed: dict[str, str] = {}
        created: list[str] = []
        sizes: list[tuple[int, str]] = []
        for name, found in _list_changes(content, manifest, is_exact=False):
            if isinstance(found, str):
                changed[name] = found
            # The first of each folder is enough to say that tasks write there.
            elif len(created) < LISTED_MAX or not _are_siblings(name, created[-1]):
                created.append(os.fsencode(name).decode(errors="replace"))
                if created[-1] == name and not stat.S_ISDIR(found.st_mode):
                    sizes.append((max(found.st_size, 4096), name))
        budget = _COMPARED_BYTES_MAX
        for size, name in sorted(sizes):
            if (budget := budget - size) >= 0:
                with contextlib.suppress(FileNotFoundError, BlockingIOError):  # It is in use.
                    changed[name] = content.read_digest(name)
    files = {name: row.digest for name, row in manifest.files.items()}
    kept = [name for name, row in manifest.files.items() if row.is_kept]
    return CopyState("", True, files, sorted(manifest.folders), changed, created, kept)


def _are_siblings(path: str, other: str) -> bool:
    return posixpath.dirname(path) == posixpath.dirname(other)


def _list_changes(
    content: Content, manifest: Manifest, *, is_exact: bool
) -> Iterator[tuple[str, str | os.stat_result]]:
    """Yield the delivered paths that differ with their digests, and new paths with their status."""
    seen = {"": content.find_status("")} if content.top == FILE else {}
    for folder in sorted(manifest.folders):
        for path, status in content.list_entries(folder):
            if path in manifest.files:
                seen[path] = status
            elif _is_created(content, path, status, manifest):
                yield path, status
    for path, row in manifest.files.items():
        found = seen.get(path)
        looks = found and (found.st_size, found.st_mtime_ns)
        is_suspect = is_exact or looks != (row.size, row.mtime_ns)
        if is_suspect and (now := content.read_digest(path)) != row.digest:
            yield path, now


def _is_created(content: Content, path: str, status: os.stat_result, manifest: Manifest) -> bool:
    """Tell whether a path that was not delivered is a file or link, or a folder with one."""
    if not stat.S_ISDIR(status.st_mode):
        is_mount_point = path in manifest.mount_points and not status.st_size
        return stat.S_ISLNK(status.st_mode) or (stat.S_ISREG(status.st_mode) and not is_mount_point)
    inner = () if path in manifest.folders else content.walk(path)
    files = ((name, found) for name, found in inner if not stat.S_ISDIR(found.st_mode))
    return any(_is_created(content, name, found, manifest) for name, found in files)
