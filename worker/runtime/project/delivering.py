"""Brings the files of a project into a working copy. All functions block.

A delivery first judges all conflicts, then writes all new content aside, then records its intent,
and only then changes what containers see. So a conflict or a full disk changes nothing, and after
a crash the next task completes or undoes the rest. Other containers may use the copy meanwhile.
"""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from proto.containers.archives import ONCE
from proto.errors import InvalidError, RuntimeFailedError
from proto.ids import SecretID
from proto.monitoring.checks import some_of
from proto.parsing.names import clean_target
from proto.text import printable, quoted
from proto.volumes.copies import FILE, FOLDER, check_path, digest_content, lacks_kept_files
from worker.files import kernel, tree
from worker.runtime.api import ArchiveEntry, ContainerArchive, ContainerMount
from worker.runtime.project import copies, merging, overwriting, owners
from worker.runtime.project.copies import INCOMING, Content
from worker.runtime.project.manifest import Manifest
from worker.runtime.project.merging import Change, Item, Merge
from worker.runtime.project.owners import Writer
from worker.runtime.project.seeding import create_subpath
from worker.runtime.project.unpacking import Owner, create_entry, find_owner

_Items = Mapping[str, Item]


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
    # A mount of a part of the copy brings all of its files, since it may be the only one.
    part = mount.subpath.partition("/")[2]
    inner = {part, *(f"{part}/{path}" for path in inner)} if part else inner
    with _open_copy(items, mount) as content:
        if content.find_status("") is None:
            reader = owner.uid if mount.read_only else None
            _fill(content, items, Manifest(mount_points=inner, reader=reader), owner, after_step)
        else:
            delivery = _Delivery(content, items, after_step)
            delivery.manifest.mount_points |= inner
            if not mount.read_only:
                owners.claim_files(content, delivery.manifest, items, owner)
            # The runtime looks for its program at once.
            delivery.apply(merging.plan_additions(delivery.manifest, items, content))
        if part and (top := content.find_status("")):
            is_writer = owner.uid and not mount.read_only
            user = owner if is_writer else Owner(top.st_uid, top.st_gid)
            create_subpath(content.volume, mount.subpath, user)


def merge_files(
    archive: ContainerArchive,
    mount: ContainerMount,
    versions: Mapping[SecretID, int],
    writer: Writer | None = None,
    after_step: Callable[[str], None] = lambda _step: None,
) -> None:
    """Apply what the project has changed since the last delivery.

    Args:
        archive: the project's files.
        mount: their copy.
        versions: those of the archive's secrets, by ID. Only a newer one than the copy has had is
            an edit, which a conflict stops. A restart or a rollback leaves the task's version.
        writer: the service that starts.
        after_step: called with the name of each step; tests simulate crashes there.

    Raises:
        SwarmError: a task's change is in the way, or the disk has reported an error.
    """
    items = _read_archive(archive)
    with _open_copy(items, mount) as content:
        has_databases = any(item.entry.role == ONCE for item in items.values())
        is_first = has_databases and not copies.has_changes(content.volume)
        delivery = _Delivery(content, items, after_step)
        merge = merging.plan_merge(
            delivery.manifest, items, content, archive.replaced, adds_databases=is_first
        )
        # A copy that was restored or moved has another inode, and its service must start on it.
        place = (content.find_status("") or os.fstat(content.volume)).st_ino
        offered = {f"{place}.{secret}": version for secret, version in versions.items()}
        conflicts = merging.judge_edit(delivery.manifest, merge, offered, is_reader=mount.read_only)
        if conflicts:
            top = mount.target if mount.subpath == content.top else ""
            paths = (posixpath.join(top, path).rstrip("/") for path in conflicts)
            names = some_of([printable(path, 200) for path in paths])
            raise RuntimeFailedError(
                f"both the project and a task have changed {names}, so the edit cannot arrive: "
                "deploy again, which shows how to choose a version"
            )
        files = delivery.manifest.files
        if lacks_kept_files(files, [p for p in files if files[p].is_kept], items.__contains__):
            copies.mark_written(content.volume)
        delivery.apply(merge)
        if writer is not None and not mount.read_only:
            owners.follow_user(content, merge.manifest, items, writer)


@contextlib.contextmanager
def _open_copy(items: _Items, mount: ContainerMount) -> Iterator[Content]:
    top = mount.subpath.partition("/")[0]
    if top != (FOLDER if next(iter(items.values())).is_folder else FILE):
        raise InvalidError(f"the files for {quoted(mount.target)} do not fit their mount")
    try:
        with copies.open_copy(mount.source) as volume:
            try:
                yield Content(volume, top)
            finally:
                overwriting.repair(volume)
                tree.remove(INCOMING, dir_fd=volume)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot deliver the files for {quoted(mount.target)}: {error.strerror}"
        ) from error


def _read_archive(archive: ContainerArchive) -> _Items:
    items: dict[str, Item] = {}

    def add(entry: ArchiveEntry) -> None:
        check_path(entry.path)
        chunks = [memoryview(bytes(chunk)) for chunk in entry.chunks]
        is_link = entry.kind == "link"
        digest = digest_content([os.fsencode(entry.link)] if is_link else chunks, is_link=is_link)
        items[entry.path] = Item(replace(entry, chunks=chunks), digest)

    try:
        if archive.extract is not None:
            archive.extract(add)
    except InvalidError as error:
        raise InvalidError(
            f"cannot unpack the files for {quoted(archive.target)}: {error.message}"
        ) from None
    if next(iter(items.keys()), ""):
        raise InvalidError(f"the files for {quoted(archive.target)} do not begin with their top")
    return items or {"": Item(ArchiveEntry("", "folder", 0o755), "")}


def _fill(
    content: Content,
    items: _Items,
    manifest: Manifest,
    owner: Owner,
    after_step: Callable[[str], None],
) -> None:
    """Build the content aside, so that it exists only whole and with its manifest."""
    volume, manifest.owner = content.volume, owner
    tree.remove(INCOMING, dir_fd=volume)
    for path, item in items.items():
        with Content(volume, INCOMING).open_parent(path) as (parent, name):
            create_entry(parent, name, item.entry)
            os.chown(name, *find_owner(item.entry, owner), dir_fd=parent, follow_symlinks=False)
            status = os.lstat(name, dir_fd=parent)
        if item.is_folder:
            manifest.set_folder(path, item.attributes)
        elif item.entry.role != ONCE:
            manifest.files[path] = item.describe(status.st_size, status.st_mtime_ns)
    kernel.sync_filesystem(volume)
    content.store_manifest(manifest)
    after_step("copy filled")
    os.rename(INCOMING, content.top, src_dir_fd=volume, dst_dir_fd=volume)
    os.fsync(volume)


class _Delivery:
    def __init__(self, content: Content, items: _Items, after_step: Callable[[str], None]) -> None:
        self._content, self._items, self._after_step = content, items, after_step
        self._volume = content.volume
        self._mounted: dict[str, str] = {}  # The staged files whose targets keep their inodes.
        self.manifest = content.read_manifest() or Manifest()

    def apply(self, merge: Merge) -> None:
        if merge.changes or merge.deleted or merge.dropped_folders:
            staged = self._stage(merge)
            self._content.store_manifest(merging.describe_intent(self.manifest, merge))
            self._clear_way(merge)
            for path, change in merge.changes.items():
                owner = owners.choose_owner(
                    self._content, self.manifest, self._items, change.item.entry
                )
                if path in staged:
                    self._write(change, staged[path], owner, is_saved=path in merge.saved)
                else:
                    self._update(change, owner)
            kernel.sync_filesystem(self._volume)
            self._after_step("copy merged")
        self._content.store_manifest(merge.manifest)

    def _stage(self, merge: Merge) -> dict[str, str]:
        """Write all new content aside, and return its names by path."""
        staged: dict[str, str] = {}
        tree.remove(INCOMING, dir_fd=self._volume)
        os.mkdir(INCOMING, 0o700, dir_fd=self._volume)
        with copies.open_folder(self._volume, INCOMING) as folder:
            for path, (item, _, is_written) in merge.changes.items():
                if is_written:
                    create_entry(folder, name := str(len(staged)), item.entry)
                    staged[path], status = f"{INCOMING}/{name}", os.lstat(name, dir_fd=folder)
                    if path in merge.manifest.files:
                        merge.manifest.files[path] = item.describe(
                            status.st_size, status.st_mtime_ns
                        )
        for path in staged.keys() & {"", *self.manifest.mount_points}:
            former, is_file = (
                self._content.find_status(path),
                self._items[path].entry.kind == "file",
            )
            if is_file and former and stat.S_ISREG(former.st_mode):
                overwriting.keep_former(self._volume, staged[path], self._content.locate(path))
                self._mounted[path] = staged[path]
        if staged:
            kernel.sync_filesystem(self._volume)
        return staged

    def _clear_way(self, merge: Merge) -> None:
        for path in sorted(merge.deleted):
            self._check_unchanged(path)
            self._remove(path, os.unlink)
        for path in sorted(merge.saved):
            self._save(path, merge.changes.get(path))
        for path in merge.dropped_folders:
            self._remove(path, os.rmdir)

    def _remove(self, path: str, remove: Callable[..., None]) -> None:
        try:
            with self._content.open_parent(path) as (parent, name):
                remove(name, dir_fd=parent)
        except OSError as error:
            if error.errno not in {errno.ENOTEMPTY, *copies.ABSENT}:
                raise

    def _check_unchanged(self, path: str) -> None:
        if self._content.has_changed_since_read(path):
            raise OSError(errno.EBUSY, f"a task has just changed {quoted(path)}")

    def _save(self, path: str, change: Change | None) -> None:
        """Keep what a task has written. A file stays in place until its successor replaces it."""
        volume = self._volume
        if (status := self._content.find_status(path)) is None:
            return
        copies.mark_written(volume)
        with contextlib.suppress(FileExistsError):
            os.mkdir(copies.REPLACED, 0o700, dir_fd=volume)
        with (
            copies.open_folder(volume, copies.REPLACED) as folder,
            self._content.open_parent(path) as (parent, name),
        ):
            saved = Path(tempfile.mkdtemp(prefix="", dir=f"/proc/self/fd/{folder}"), name)
            if path in self._mounted:
                os.link(overwriting.name_former(self._mounted[path]), saved, src_dir_fd=volume)
            elif change and change.is_written and not stat.S_ISDIR(status.st_mode):
                os.link(name, saved, src_dir_fd=parent, follow_symlinks=False)
            else:
                os.rename(name, saved, src_dir_fd=parent)

    def _update(self, change: Change, owner: Owner) -> None:
        """Create a folder, or give a path its new mode and owner."""
        entry = change.item.entry
        if change.item.is_folder and change.base is None:
            with (
                self._content.open_parent(entry.path) as (parent, name),
                contextlib.suppress(FileExistsError),
            ):
                create_entry(parent, name, entry)
        owners.set_attributes(self._content, entry.path, change, owner)

    def _write(self, change: Change, staged: str, owner: Owner, *, is_saved: bool) -> None:
        content, entry = self._content, change.item.entry
        if not is_saved:
            self._check_unchanged(entry.path)
        if entry.path in self._mounted:
            overwriting.overwrite(self._volume, staged, content.locate(entry.path))
            owners.set_attributes(content, entry.path, change, owner)
            return
        former, aside = content.find_status(entry.path), Content(self._volume, staged)
        if former is not None and stat.S_ISDIR(former.st_mode):
            for path in (*reversed(dict(content.walk(entry.path))), entry.path):
                self._remove(path, os.rmdir)
        if former and change.base and stat.S_ISREG(former.st_mode) and entry.kind == "file":
            # What an entrypoint has set stays, as with an edit in place.
            os.chown(staged, former.st_uid, former.st_gid, dir_fd=self._volume)
            os.chmod(staged, former.st_mode & 0o1777, dir_fd=self._volume)
            owners.set_attributes(aside, "", change, owner)
        else:
            owners.set_attributes(aside, "", change._replace(base=None), owner)
        with content.open_parent(entry.path) as (parent, name):
            os.rename(staged, name, src_dir_fd=self._volume, dst_dir_fd=parent)
