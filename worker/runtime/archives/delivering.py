"""Brings the files of a project into a working copy. All functions block.

A file is replaced or deleted only while it is as it was delivered. Each step can be repeated, so
the next task completes what a crash has interrupted. Other containers may use the copy meanwhile.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import posixpath
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from proto.containers.archives import IGNORED, ONCE
from proto.errors import InvalidError, RuntimeFailedError
from proto.parsing.names import clean_target
from proto.text import quoted
from proto.volumes.copies import FILE, FOLDER, check_path, digest_content, is_within, list_ancestors
from worker.files import copies, kernel, tree
from worker.files.copies import INCOMING, Delivered, Manifest
from worker.runtime.api import ArchiveEntry, ContainerArchive, ContainerMount
from worker.runtime.archives.unpacking import Owner, create_entry, find_owner

# A task has removed a folder, or put something else in its place.
_IN_THE_WAY = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EISDIR, errno.EEXIST})


class _Item(NamedTuple):
    entry: ArchiveEntry
    digest: str


def deliver_files(
    archive: ContainerArchive,
    mount: ContainerMount,
    targets: Iterable[str],
    owner: Owner,
    after_step: Callable[[str], None],
) -> None:
    """Fill a new copy, or add what a container needs to be created; `targets` are all its mounts.

    Raises:
        SwarmError: the archive is invalid, or the disk has reported an error.
    """
    items, prefix = _read_archive(archive), f"{clean_target(mount.target)}/"
    inner = {t.removeprefix(prefix) for t in map(clean_target, targets) if t.startswith(prefix)}
    with _open_copy(items, mount) as volume:
        delivery = _Delivery(volume, mount.subpath, after_step)
        if copies.find_status(volume, mount.subpath, "") is None:
            delivery.fill(items, inner, owner, is_reader=mount.read_only)
        else:
            delivery.prepare(items, inner, None if mount.read_only else owner)


def merge_files(
    archive: ContainerArchive,
    mount: ContainerMount,
    after_step: Callable[[str], None] = lambda _step: None,
) -> None:
    """Apply what the project has changed since the last delivery; raises `SwarmError`."""
    items = _read_archive(archive)
    with _open_copy(items, mount) as volume:
        has_databases = any(item.entry.role == ONCE for item in items)
        is_first = has_databases and not copies.holds_data(mount.source)
        delivery = _Delivery(volume, mount.subpath, after_step)
        delivery.merge(items, archive.replaced, adds_databases=is_first)


@contextlib.contextmanager
def _open_copy(items: list[_Item], mount: ContainerMount) -> Iterator[int]:
    if mount.subpath != (FOLDER if items[0].entry.kind == "folder" else FILE):
        raise InvalidError(f"the files for {quoted(mount.target)} do not fit their mount")
    try:
        with copies.open_folder(None, mount.source) as volume:
            # Containers can lock what they see, but not the volume's own directory.
            fcntl.flock(volume, fcntl.LOCK_EX)
            yield volume
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot deliver the files for {quoted(mount.target)}: {error.strerror}"
        ) from error


def _read_archive(archive: ContainerArchive) -> list[_Item]:
    items: list[_Item] = []

    def add(entry: ArchiveEntry) -> None:
        check_path(entry.path)
        chunks = [memoryview(bytes(chunk)) for chunk in entry.chunks]
        is_link = entry.kind == "link"
        digest = digest_content([os.fsencode(entry.link)] if is_link else chunks, is_link=is_link)
        items.append(_Item(replace(entry, chunks=chunks), digest))

    try:
        if archive.extract is not None:
            archive.extract(add)
    except InvalidError as error:
        raise InvalidError(
            f"cannot unpack the files for {quoted(archive.target)}: {error.message}"
        ) from None
    return items or [_Item(ArchiveEntry("", "folder", 0o755), "")]


class _Delivery:
    def __init__(self, volume: int, top: str, after_step: Callable[[str], None]) -> None:
        self._volume = volume
        self._top = top
        self._after_step = after_step
        self._manifest = Manifest()
        self._has_changed = False

    def fill(
        self, items: list[_Item], mount_points: set[str], owner: Owner, *, is_reader: bool
    ) -> None:
        """Build the content aside, so that it exists only whole and with its manifest."""
        volume = self._volume
        tree.remove(INCOMING, dir_fd=volume)
        manifest = self._manifest = Manifest(mount_points=mount_points)
        manifest.reader = owner.uid if is_reader else None
        for item in items:
            above, name = copies.locate(INCOMING, item.entry.path)
            with copies.open_folder(volume, above) as parent:
                status = self._create(parent, name, item.entry, find_owner(item.entry, owner))
            if item.entry.role != ONCE:
                self._record(item, status)
        kernel.sync_filesystem(volume)
        copies.store_manifest(volume, self._top, manifest)
        self._after_step("copy filled")
        os.rename(INCOMING, self._top, src_dir_fd=volume, dst_dir_fd=volume)
        os.fsync(volume)

    def prepare(self, items: list[_Item], mount_points: set[str], writer: Owner | None) -> None:
        """Add new files and apply new modes, since the runtime looks for its program at once."""
        with self._change_manifest() as manifest:
            manifest.mount_points |= mount_points
            if writer is not None and manifest.reader is not None:
                self._take_over(items, manifest.reader, writer)
                manifest.reader = None
            own = {item.entry.path: item for item in items if item.entry.role != ONCE}
            for path, item in own.items():
                base = manifest.files.get(path)
                folders = (*list_ancestors(path), *[path] * (item.entry.kind == "folder"))
                if not manifest.files.keys().isdisjoint(folders):
                    continue  # A file becomes a folder, and is deleted only at the start.
                if base is None or base.mode != item.entry.mode:
                    now = copies.read_digest(self._volume, self._top, path)
                    if now == (base.digest if base else ""):
                        self._update(item, own, ())

    def merge(self, items: list[_Item], replaced: Iterable[str], *, adds_databases: bool) -> None:
        with self._change_manifest():
            own = {item.entry.path: item for item in items if item.entry.role != ONCE}
            self._delete_dropped(own)
            for item in own.values():
                self._update(item, own, replaced)
            for entry in (item.entry for item in items if adds_databases):
                if entry.role == ONCE and not copies.find_status(
                    self._volume, self._top, entry.path
                ):
                    self._write(entry, saves=False)

    @contextlib.contextmanager
    def _change_manifest(self) -> Iterator[Manifest]:
        """Store it only after the files, so that a crash cannot make an old file look changed."""
        stored = copies.read_manifest(self._volume, self._top) or Manifest()
        self._manifest = Manifest(
            dict(stored.files), set(stored.folders), set(stored.mount_points), stored.reader
        )
        yield self._manifest
        if self._has_changed:
            kernel.sync_filesystem(self._volume)
            self._after_step("copy merged")
        if self._manifest != stored:
            copies.store_manifest(self._volume, self._top, self._manifest)

    def _create(self, parent: int, name: str, entry: ArchiveEntry, owner: Owner) -> os.stat_result:
        create_entry(parent, name, entry)
        os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
        return os.lstat(name, dir_fd=parent)

    def _record(self, item: _Item, status: os.stat_result | None) -> None:
        entry = item.entry
        if entry.kind == "folder":
            self._manifest.folders.add(entry.path)
            return
        looks = (status.st_size, status.st_mtime_ns) if status else (-1, 0)
        is_kept = entry.role == IGNORED
        self._manifest.files[entry.path] = Delivered(item.digest, entry.mode, *looks, is_kept)

    def _take_over(self, items: list[_Item], reader: int, writer: Owner) -> None:
        for entry in (item.entry for item in items if item.entry.uid < 0):
            status = copies.find_status(self._volume, self._top, entry.path)
            if status is not None and status.st_uid == reader:
                above, name = copies.locate(self._top, entry.path)
                with copies.open_folder(self._volume, above) as parent:
                    owner = find_owner(entry, writer)
                    os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)

    def _delete_dropped(self, own: dict[str, _Item]) -> None:
        manifest = self._manifest
        folders = {path for path, item in own.items() if item.entry.kind == "folder"}
        for path, row in list(manifest.files.items()):
            if path not in folders and (path in own or row.is_kept):
                continue
            del manifest.files[path]
            if copies.read_digest(self._volume, self._top, path) == row.digest:
                self._remove(path, os.unlink)
        paths = (*manifest.mount_points, *manifest.files)
        needed = {*manifest.mount_points, *(up for path in paths for up in list_ancestors(path))}
        for path in sorted(manifest.folders - folders - needed, reverse=True):
            manifest.folders.remove(path)
            self._remove(path, os.rmdir)

    def _remove(self, path: str, remove: Callable[..., None]) -> None:
        above, name = copies.locate(self._top, path)
        try:
            with copies.open_folder(self._volume, above) as parent:
                remove(name, dir_fd=parent)
        except OSError as error:
            if error.errno not in {errno.ENOTEMPTY, *_IN_THE_WAY}:
                raise
        self._has_changed = True

    def _update(self, item: _Item, own: dict[str, _Item], replaced: Iterable[str]) -> None:
        entry, manifest = item.entry, self._manifest
        if entry.kind == "folder":
            if entry.path not in manifest.folders:
                self._ensure_folders([entry.path], own)
                self._record(item, None)
            return
        base = manifest.files.get(entry.path)
        if base is not None and (base.digest, base.mode) == (item.digest, entry.mode):
            manifest.files[entry.path] = replace(base, is_kept=entry.role == IGNORED)
            return
        now = copies.read_digest(self._volume, self._top, entry.path)
        is_untouched = now in {base.digest if base else "", item.digest}
        is_edited = base is None or base.digest != item.digest
        status = None
        if is_untouched or (is_edited and is_within(entry.path, replaced)):
            self._ensure_folders(list_ancestors(entry.path), own)
            status = self._write(entry, saves=bool(now) and not is_untouched)
        self._record(item, status)

    def _ensure_folders(self, paths: list[str], own: dict[str, _Item]) -> None:
        for entry in (own[path].entry for path in reversed(paths) if path in own):
            above, name = copies.locate(self._top, entry.path)
            if copies.find_status(self._volume, self._top, entry.path) is None:
                with _unless_in_the_way(), copies.open_folder(self._volume, above) as parent:
                    self._create(parent, name, entry, self._choose_owner(entry, os.fstat(parent)))
                    self._has_changed = True

    def _choose_owner(self, entry: ArchiveEntry, model: os.stat_result) -> Owner:
        """Follow an entrypoint that has given the files to another user."""
        return find_owner(entry, Owner(model.st_uid, model.st_gid))

    def _write(self, entry: ArchiveEntry, *, saves: bool) -> os.stat_result | None:
        volume, (above, name) = self._volume, copies.locate(self._top, entry.path)
        former = copies.find_status(volume, self._top, entry.path)
        self._has_changed = True
        with _unless_in_the_way(), copies.open_folder(volume, above) as parent:
            if saves:
                self._save(parent, name, entry.path)
            if self._top == FILE and former and stat.S_ISREG(former.st_mode):
                return self._overwrite(entry)
            tree.remove(INCOMING, dir_fd=volume)
            owner = self._choose_owner(entry, former or os.fstat(parent))
            status = self._create(volume, INCOMING, entry, owner)
            if entry.kind == "file":
                with _open_file(volume, INCOMING, os.O_RDONLY) as descriptor:
                    os.fsync(descriptor)
            os.rename(INCOMING, name, src_dir_fd=volume, dst_dir_fd=parent)
            return status
        return None

    def _overwrite(self, entry: ArchiveEntry) -> os.stat_result:
        """Keep the inode of a single file, since running containers have that mounted."""
        with _open_file(self._volume, FILE, os.O_WRONLY) as descriptor:
            with os.fdopen(descriptor, "wb", closefd=False) as file:
                file.writelines(entry.chunks)
                file.truncate()
            os.fchmod(descriptor, entry.mode)
            os.fsync(descriptor)
            return os.fstat(descriptor)

    def _save(self, parent: int, name: str, path: str) -> None:
        """Keep the version of a file that a task has written."""
        copies.mark_written(self._volume)
        with contextlib.suppress(FileExistsError):
            os.mkdir(copies.REPLACED, 0o700, dir_fd=self._volume)
        with copies.open_folder(self._volume, copies.REPLACED) as folder:
            place = Path(tempfile.mkdtemp(prefix="", dir=f"/proc/self/fd/{folder}"))
            saved = place / (posixpath.basename(path) or FILE)
            if stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode):
                os.rename(name, saved, src_dir_fd=parent)
                return
            if path:
                os.link(name, saved, src_dir_fd=parent, follow_symlinks=False)
                return
            with _open_file(parent, name, os.O_RDONLY) as source, saved.open("xb") as file:
                while os.sendfile(file.fileno(), source, None, 1 << 30):
                    pass
                os.fsync(file.fileno())


@contextlib.contextmanager
def _open_file(parent: int, name: str, flags: int) -> Iterator[int]:
    descriptor = os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _unless_in_the_way() -> Iterator[None]:
    """Let what a task has made of a path stay; the comparison then lists it as changed."""
    try:
        yield
    except OSError as error:
        if error.errno not in _IN_THE_WAY:
            raise
