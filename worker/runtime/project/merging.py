"""Compares a project's files, a copy's manifest and its content, and decides what changes. Pure.

A file is replaced or deleted only while it is as it was delivered. Modes and owners follow the
project when that changes them, whatever a task has written.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from proto.containers.archives import IGNORED, KEPT, ONCE
from proto.volumes.copies import DIRECTORY, LOG_ENDINGS, digest_content, is_within, list_ancestors
from worker.runtime.api import ArchiveEntry
from worker.runtime.project.manifest import UNKNOWN, Attributes, Delivered, Manifest

_EMPTY = digest_content(())


class Item(NamedTuple):
    """An entry of an archive, and the digest of its content."""

    entry: ArchiveEntry
    digest: str

    @property
    def is_folder(self) -> bool:
        """Whether it is one."""
        return self.entry.kind == "folder"

    @property
    def attributes(self) -> Attributes:
        """Its mode and owner."""
        return Attributes(self.entry.mode, self.entry.uid, self.entry.gid)

    def describe(self, size: int = 0, mtime_ns: int = 0) -> Delivered:
        """Return the row of a file."""
        mode, uid, gid = self.attributes
        return Delivered(self.digest, mode, size, mtime_ns, self.entry.role == IGNORED, uid, gid)


class Content(Protocol):
    """What a copy has now."""

    def read_digest(self, path: str) -> str:
        """Return the digest of a path; "" if it does not exist, and `DIRECTORY` for a folder."""

    def list_files(self, path: str) -> Iterable[str]:
        """Yield all below a folder that is no folder."""


class Change(NamedTuple):
    """An item whose content or attributes arrive; `base` has the attributes that it had."""

    item: Item
    base: Attributes | None
    is_written: bool = False


@dataclass
class Merge:
    """The steps of a delivery in their order, and the manifest after them.

    Attributes:
        conflicts: the edits that cannot arrive, since a task has changed the same path.
        deleted: files.
        saved: what tasks have written and a user has had replaced.
        changes: parents first.
    """

    manifest: Manifest
    conflicts: list[str] = field(default_factory=list)
    deleted: set[str] = field(default_factory=set)
    saved: set[str] = field(default_factory=set)
    dropped_folders: list[str] = field(default_factory=list)
    changes: dict[str, Change] = field(default_factory=dict)


def plan_merge(
    manifest: Manifest,
    items: Mapping[str, Item],
    content: Content,
    replaced: Collection[str],
    *,
    adds_databases: bool,
) -> Merge:
    """Plan to make a copy follow `items`, which are by path with the parents first."""
    planner = _Planner(manifest, items, content, replaced)
    planner.drop_files()
    for item in items.values():
        if adds_databases or item.entry.role != ONCE:
            planner.add(item)
    planner.drop_folders()
    return planner.merge


def plan_additions(manifest: Manifest, items: Mapping[str, Item], content: Content) -> Merge:
    """Plan only new paths and further permissions, which take nothing from a running task."""
    planner = _Planner(manifest, items, content, ())
    for path, item in items.items():
        base = manifest.find_attributes(path, is_folder=item.is_folder)
        if base is None:
            if item.entry.role != ONCE and not (path in manifest.files or path in manifest.folders):
                planner.add(item)
        elif UNKNOWN not in base and item.entry.mode & ~base.mode:
            entry = replace(
                item.entry, mode=base.mode | item.entry.mode, uid=base.uid, gid=base.gid
            )
            planner.add(Item(entry, "" if item.is_folder else manifest.files[path].digest))
    return planner.merge


def describe_intent(before: Manifest, merge: Merge) -> Manifest:
    """Return the manifest that holds while a merge is carried out, wherever that stops."""
    intent = before.copy()
    intent.pending = dict.fromkeys(sorted(merge.deleted))
    for path in merge.dropped_folders:
        intent.set_folder(path, Attributes(UNKNOWN, UNKNOWN, UNKNOWN))
    for path, (item, base, is_written) in merge.changes.items():
        pairs = zip(base or (None,) * 3, item.attributes, strict=True)
        unsure = Attributes(*(new if old == new else UNKNOWN for old, new in pairs))
        if item.is_folder:
            intent.set_folder(path, unsure)
            continue
        if path in before.files:
            intent.files[path] = replace(before.files[path], **unsure._asdict())
        if is_written and path in merge.manifest.files:
            intent.pending[path] = replace(item.describe(), **unsure._asdict())
    return intent


def settle_pending(manifest: Manifest, content: Content) -> None:
    """Record the files that an interrupted delivery has brought, and the edits that are lost.

    Those are the ones that a writer of the former version has overwritten.
    """
    for path, row in manifest.pending.items():
        now = content.read_digest(path)
        if row is not None and now == row.digest:
            manifest.files[path] = row
        elif now in {"", DIRECTORY} and row is None:
            manifest.files.pop(path, None)
    manifest.pending = {}
    for path, former in manifest.unseen.items():
        if (row := manifest.files.get(path)) and content.read_digest(path) != row.digest:
            del manifest.files[path]
            manifest.files |= {path: replace(row, digest=former, mtime_ns=0)} if former else {}


def judge_edit(
    before: Manifest, merge: Merge, versions: Mapping[str, int], *, is_reader: bool
) -> list[str]:
    """Record the versions of a merge's secrets, and return the conflicts that stop it.

    Only a higher version than the copy has had is an edit. If a reader has delivered it, as it
    may while the former writer still runs, the first new writer judges it again.
    """
    after, known = merge.manifest, before.versions
    after.versions = {key: max(number, known.get(key, 0)) for key, number in versions.items()}
    is_edit = any(number > known.get(key, number) for key, number in versions.items())
    if not is_reader:
        after.unseen = {}
    elif is_edit:
        written = (path for path, change in merge.changes.items() if change.is_written)
        rows = {path: before.files.get(path) for path in written}
        after.unseen = {
            path: row.digest if row else "" for path, row in rows.items()
        } | before.unseen
    if not is_edit and not is_reader and versions == known:
        return [path for path in merge.conflicts if path in before.unseen]
    return merge.conflicts if is_edit else []


class _Planner:
    def __init__(
        self,
        manifest: Manifest,
        items: Mapping[str, Item],
        content: Content,
        replaced: Collection[str],
    ) -> None:
        self._before, self._items, self._content = manifest, items, content
        self._replaced = replaced
        self.merge = Merge(manifest.copy())

    def drop_files(self) -> None:
        for path, row in self._before.files.items():
            item = self._items.get(path)
            is_database = item is not None and item.entry.role == ONCE
            if row.is_kept if item is None else not (item.is_folder or is_database):
                continue
            del self.merge.manifest.files[path]
            if not is_database and self._is_untouched(path, row.digest):
                self.merge.deleted.add(path)

    def drop_folders(self) -> None:
        manifest = self.merge.manifest
        needed = {path for path, item in self._items.items() if item.is_folder}
        paths = (*manifest.mount_points, *manifest.files)
        needed.update(manifest.mount_points, (up for path in paths for up in list_ancestors(path)))
        written = {path for path, change in self.merge.changes.items() if change.is_written}
        for path in sorted(manifest.folders, reverse=True):
            if path not in needed or path in written:
                manifest.folders.remove(path)
                manifest.folder_attributes.pop(path, None)
                self.merge.dropped_folders.append(path)

    def add(self, item: Item) -> None:
        path, role = item.entry.path, item.entry.role
        base = self._before.find_attributes(path, is_folder=item.is_folder)
        if self._is_edited(item, base):
            obstacle = self._find_obstacle(item)
            if obstacle is not None:
                if role == ONCE or not is_within(path, self._replaced):
                    roles = {role, self._items.get(obstacle, item).entry.role}
                    self.merge.conflicts += [path] * roles.isdisjoint({ONCE, KEPT})
                    return
                self.merge.saved.add(obstacle)
            self._create(item, base)
        elif item.is_folder:
            if base != item.attributes:
                self._change(Change(item, base))
        else:
            row = self._before.files[path]
            self.merge.manifest.files[path] = item.describe(row.size, row.mtime_ns)
            if base != item.attributes:
                self._change(Change(item, base))

    def _is_edited(self, item: Item, base: Attributes | None) -> bool:
        if base is None or item.is_folder:
            return base is None or base.mode == UNKNOWN
        row = self._before.files[item.entry.path]
        is_owed = row.size < 0 and is_within(item.entry.path, self._replaced)
        return row.digest != item.digest or is_owed

    def _create(self, item: Item, base: Attributes | None) -> None:
        path = item.entry.path
        for above in reversed(list_ancestors(path)):
            if above in self._items and not self._look(above):
                self._change(Change(self._items[above], None))
        now = self._look(path)
        is_written = not item.is_folder and now != item.digest
        self._change(Change(item, base if now else None, is_written))
        if not item.is_folder and item.entry.role != ONCE:
            self.merge.manifest.files[path] = item.describe()

    def _change(self, change: Change) -> None:
        path = change.item.entry.path
        self.merge.changes[path] = change
        if change.item.is_folder:
            self.merge.manifest.set_folder(path, change.item.attributes)

    def _look(self, path: str) -> str:
        """Return the digest that a path has once the way has been cleared."""
        if path in self.merge.deleted or is_within(path, self.merge.saved):
            return ""
        return self._content.read_digest(path)

    def _is_untouched(self, path: str, digest: str) -> bool:
        """A database has changed as soon as there is a log beside it."""
        logs = (path + ending for ending in LOG_ENDINGS if path + ending not in self._before.files)
        return self._look(path) == digest and not (path and any(map(self._look, logs)))

    def _find_obstacle(self, item: Item) -> str | None:
        """Return the path at which a task's change is in the way of an item."""
        path = item.entry.path
        folders = (*reversed(list_ancestors(path)), *[path] * item.is_folder)
        obstacle = next((up for up in folders if self._look(up) not in {"", DIRECTORY}), None)
        if obstacle is not None or item.is_folder:
            return obstacle
        now, row = self._look(path), self._before.files.get(path)
        if item.entry.role == ONCE:
            is_free = not now
        elif now == item.digest:
            is_free = True
        elif row is not None:
            is_free = self._is_untouched(path, row.digest)
        elif now == DIRECTORY:
            is_free = not any(self._list_left(path))
        else:
            is_free = not now or (now == _EMPTY and path in self._before.mount_points)
        return None if is_free else path

    def _list_left(self, folder: str) -> Iterator[str]:
        return (path for path in self._content.list_files(folder) if path not in self.merge.deleted)
