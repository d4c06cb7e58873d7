"""Resolves each mounted path in the stack's table, as in a Unix mount table. Pure.

The nearest entry at or above a path gives its content, and each entry below it is mounted inside.
Only a path without an entry gets a guess, between the project's files and a new volume.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from proto.deployments.projects import (
    FILES,
    HOST,
    VOLUME,
    WireMount,
    WireStoredProject,
    contains_path,
)
from proto.errors import InvalidError
from proto.volumes.copies import FOLDER, is_within
from stack.project import editing, guessing
from stack.project.archive import Folder
from stack.project.sources import EMPTY, WRITABLE, Source, format_override, is_writable
from stack.project.table import Table
from stack.project.texts import TextFolder


class Holder(NamedTuple):
    """A folder that has a volume or a node's path, and the relative path of a mount in it."""

    mount: WireMount
    inner: str


def list_implied(
    table: Table, sources: Mapping[str, Source], directory: str, folder: Folder
) -> Iterator[Source]:
    """Yield the entries that no service names: those inside a mount, and those around one."""
    for row in table.list_entries():
        path = posixpath.normpath(posixpath.join(directory, row.source))
        if path in sources:
            continue
        is_kept = table.has_data(row) or table.is_shared(row)
        outer = [source for source in sources.values() if contains_path(source.name, row.source)]
        uses = [
            use._replace(target=posixpath.join(use.target, posixpath.relpath(path, source.path)))
            for source in outer
            for use in source.uses
        ]
        inner = [other.name for other in sources.values() if contains_path(row.source, other.name)]
        has_parts = any(table.is_part(name, row) for name in inner)
        if outer and (is_kept or row.kind != FILES or _exists(folder, path)):
            yield Source(path, row.source, uses, is_implied=True)
        elif inner and (is_kept or has_parts):
            yield Source(path, row.source, is_implied=True)


def _exists(folder: Folder, path: str) -> bool:
    try:
        return isinstance(folder, TextFolder) or folder.find(path) is not None
    except OSError:
        return True  # Its mount reports the error.


class Chooser:
    """Takes the first of: the override, the path's entry, that of a folder above, and a guess.

    Attributes:
        chosen: the choices so far, by absolute path.
        holders: for those that are a part of another folder's volume, that folder.
    """

    def __init__(
        self,
        stack: str,
        sources: Mapping[str, Source],
        folder: Folder,
        stored: WireStoredProject,
        table: Table,
    ) -> None:
        """Begin without choices."""
        self._sources = sources
        self._folder = folder
        self._stored = stored
        self._table = table
        self._binds = {
            (service.removeprefix(f"{stack}_"), posixpath.normpath(target)): path
            for service, binds in stored.binds.items()
            for target, path in binds.items()
        }
        self._named: dict[str, Source] = {}
        self.chosen: dict[str, WireMount] = {}
        self.holders: dict[str, Holder] = {}

    def find_binds(self, source: Source) -> list[str]:
        """Return the paths of nodes that tasks have been writing to in place of a source."""
        places = ((use.service, use.target) for use in source.uses)
        return [self._binds[place] for place in places if place in self._binds]

    def choose(self, source: Source) -> None:
        """Choose for a source, after its parents; raises `OSError` and `InvalidError`."""
        source.volume = self._table.name_volume(source)
        entry, holder = self._find_own(source), self._find_holder(source)
        if holder is not None and self._is_inside(source, entry, holder):
            outer, self.holders[source.path] = holder.mount, holder
            subpath = posixpath.join(FOLDER if outer.kind == FILES else outer.subpath, holder.inner)
            mount = WireMount(source.name, outer.kind, outer.volume, subpath)
        else:
            kind = self._choose_kind(source, entry, holder)
            mount = entry if entry and entry.kind == kind else self._place(source, kind, holder)
            is_kept = source.volume in self._table.written or self._table.is_shared(mount)
            is_kept = is_kept or not source.uses  # Only its parts are mounted.
            source.is_copy = kind == FILES and is_kept and source.override != FILES
        self._named[source.name], self.chosen[source.path] = source, mount

    def _find_own(self, source: Source) -> WireMount | None:
        """Return the stored choice. A stack that an earlier release has removed has only names."""
        row = self._table.rows.get(source.name)
        if row is not None and (not row.volume or self._table.find_entry(source.name)):
            return row
        if row is None and source.volume in self._stored.volumes:
            return self._place(source, VOLUME, None)
        is_written = row is None and source.volume in self._table.written
        return WireMount(source.name, FILES) if is_written else None

    def _find_holder(self, source: Source) -> Holder | None:
        """Return the nearest folder above that has a volume or a node's path, or gets one now."""
        name = source.name
        while posixpath.basename(name) not in {".", ".."}:
            name = posixpath.dirname(name)
            outer, inner = self._named.get(name), source.name[len(name) + 1 :]
            if outer is not None and outer.path not in self.holders:
                mount = self.chosen[outer.path]
                if mount.kind != FILES or outer.is_copy or self._stays_copy(outer, mount):
                    return Holder(mount, inner)
        return None

    def _stays_copy(self, source: Source, mount: WireMount) -> bool:
        """Tell whether tasks may be writing to a copy that had no data a moment ago."""
        is_wanted = (
            source.override == WRITABLE if source.override else is_writable(self._sources, source)
        )
        return is_wanted and bool(self._table.list_uses(mount))

    def _is_inside(self, source: Source, entry: WireMount | None, holder: Holder) -> bool:
        """Tell whether a path is a part of the volume of a folder above it."""
        kind, row = holder.mount.kind, self._table.rows.get(source.name)
        if kind == HOST or (self.find_binds(source) and self._may_be_written(source)):
            return False
        was_inside = entry is None and row is not None and row.kind == kind
        if kind == VOLUME:
            is_own = entry is not None and (entry.kind != FILES or not source.override)
            is_own = is_own or source.override in {FILES, WRITABLE}
            return not is_own and (was_inside or self._is_inside_data(source, holder))
        if entry is not None and (entry.kind != FILES or self._table.has_data(entry)):
            return False
        is_apart = self._is_private(source) or bool(entry and self._table.is_shared(entry))
        if not is_apart and self._has_writes(holder, source, is_certain=entry is not None):
            return True
        is_own = entry is not None or bool(source.override)
        return not is_own and (was_inside or self._travels_with(source, holder))

    def _is_inside_data(self, source: Source, holder: Holder) -> bool:
        """A file cannot be mounted from a volume that lacks it, and the project may edit one."""
        if not self._is_file(source):
            return True
        is_present = self._folder.find(source.path) is not None
        known = self._table.find_entry(holder.mount.source)
        if not (known and known.kind == VOLUME and self._table.has_data(known)):
            return is_present and bool(source.override or guessing.is_data_file(source.name))
        if not source.override:
            raise InvalidError(
                f"it is inside the data of {holder.mount.source}, where tasks may have written it: "
                f"set {format_override(source.name, VOLUME)} for their version, or `{WRITABLE}` "
                f"for the project's, or `{EMPTY}` for a new file"
            )
        return source.override == VOLUME

    def _has_writes(self, holder: Holder, source: Source, *, is_certain: bool) -> bool:
        """Tell whether a copy has something at a path that the project cannot deliver again."""
        name = self._named[holder.mount.source].volume
        state = self._stored.copies.get(name) or self._stored.unwritten.get(name)
        if state is None or not state.is_known:
            return state is not None and not is_certain
        if any(is_within(path, [holder.inner]) for path in (*state.changed, *state.created)):
            return True
        top = source.path.removesuffix(holder.inner)
        kept = (path for path in state.kept if is_within(path, [holder.inner]))
        return not is_certain and (
            is_within(holder.inner, state.created)
            or any(self._folder.find(top + path) is None for path in kept)
        )

    def _is_private(self, source: Source) -> bool:
        top = self._folder.find(source.path)
        return top is not None and editing.is_private(
            source.name, top, lambda entry: self._folder.read(source.path, entry.size)
        )

    def _travels_with(self, source: Source, holder: Holder) -> bool:
        """Tell whether the files of a working copy can stand for a path in it."""
        top, path = self._folder.find(source.path), source.path.removesuffix(f"/{holder.inner}")
        if top is None and self._is_file(source):
            return False
        if self._is_private(source) or not {".git", ".env"}.isdisjoint(holder.inner.split("/")):
            return False
        for name in holder.inner.split("/") if top else ():
            if any(child.name == name and child.link for child in self._folder.list_children(path)):
                return False
            path = posixpath.join(path, name)
        # Edits must never reach a database, and the project's data may be of any size.
        is_empty = top is None or (top.is_folder and not self._has_children(source))
        if is_empty and not any(map(guessing.is_server_target, source.targets)):
            return True
        return self._guess(source) == FILES

    def _has_children(self, source: Source) -> bool:
        try:
            names = {entry.name for entry in self._folder.list_children(source.path)}
        except FileNotFoundError:
            return False
        except PermissionError:
            return True  # A container has created it under its own user.
        return not names <= guessing.PLACEHOLDERS

    def _choose_kind(self, source: Source, entry: WireMount | None, holder: Holder | None) -> str:
        if source.override:
            return FILES if source.override in {FILES, WRITABLE} else VOLUME
        if self.find_binds(source) and self._may_be_written(source):
            # This comes first, since `docker stack deploy` may have replaced the stored choice.
            return VOLUME if entry and entry.kind == VOLUME else HOST
        if entry is not None:
            return entry.kind
        if holder and holder.mount.kind != FILES and self._may_be_written(source):
            return holder.mount.kind
        row = self._table.rows.get(source.name)
        return row.kind if row else self._guess(source)

    def _may_be_written(self, source: Source) -> bool:
        return not self._is_file(source) or guessing.is_data_file(source.name)

    def _is_file(self, source: Source) -> bool:
        top = self._folder.find(source.path)
        return (
            guessing.is_file_name(source.name, source.targets) if top is None else not top.is_folder
        )

    def _guess(self, source: Source) -> str:
        if not is_writable(self._sources, source):
            return FILES
        if self._is_file(source):
            return VOLUME if guessing.is_data_file(source.name) else FILES
        if not self._has_children(source):
            # A working copy takes both what tasks write and what the user adds later.
            return VOLUME if guessing.has_data_name(source.name, source.targets) else FILES
        try:
            names = [entry.name for entry in self._folder.list_children(source.path)]
        except PermissionError:
            return VOLUME
        return VOLUME if guessing.is_data_folder(source.name, source.targets, names) else FILES

    def _place(self, source: Source, kind: str, holder: Holder | None) -> WireMount:
        if kind == FILES:
            return WireMount(source.name, FILES)
        if kind == HOST:
            paths = self.find_binds(source)
            paths += [posixpath.join(holder.mount.host_path, holder.inner)] if holder else []
            return WireMount(source.name, HOST, host_path=paths[0])
        subpath = posixpath.basename(source.path) * self._is_file(source)
        return WireMount(source.name, VOLUME, source.volume, subpath)
