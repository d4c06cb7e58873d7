"""Packs a mount's files, as read-only ones or for a working copy. Pure."""

from __future__ import annotations

import contextlib
import copy
import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from proto.containers.archives import ONCE
from proto.deployments.projects import FILES, VOLUME, CopyState, WireMount, WireStoredProject
from proto.errors import InvalidError
from proto.levels import PREVIOUS_LEVEL
from proto.monitoring.checks import some_of
from proto.text import printable
from proto.volumes.copies import FILE, FOLDER, check_path, find_family, name_copy
from stack.project import editing, guessing
from stack.project.archive import Entry, Folder, Packer, join_path, measure_entries
from stack.project.sources import (
    KEEP,
    REPLACE,
    WRITABLE,
    Source,
    format_override,
    is_writable,
)
from stack.project.texts import TextFolder

ListIgnored = Callable[[str], Collection[str] | None]

_KEY_NOTE = "a key file, in memory: what a task writes to it ends with that task"
# The names of an archive's secrets say whether it leaves out what other mounts cover.
_WHOLE, _VISIBLE = "files", "shown"
_WHOLE_PART = re.compile(rf"\.{_WHOLE}\d+$")


class Packing(NamedTuple):
    """What the mounts of one deployment share. `pack` adds to `contents`, and returns the names."""

    packer: Packer
    walk: Callable[
        [Source, WireMount, Entry, Collection[str], Callable[[str], None]], Iterable[Entry]
    ]
    pack: Callable[[Source, str, list[Entry], str], list[str]]
    warn: Callable[[Source, str], None]
    contents: Mapping[str, bytes]
    inputs: list[str]


class FilePlanner:
    """Fills the mounts whose kind is `files`.

    Attributes:
        private: the key files in working copies so far, which are mounted on their own.
        new_copies: the folders that become working copies with this deployment.
        is_full: whether files have exceeded their limits.
    """

    def __init__(
        self,
        stored: WireStoredProject,
        folder: Folder,
        sources: Mapping[str, Source],
        packing: Packing,
        *,
        list_ignored: ListIgnored,
        covered: Collection[str],
    ) -> None:
        """Keep the parts of a deployment; no task sees the paths that are `covered`."""
        self._stored = stored
        self._folder = folder
        self._sources = sources
        self._packing = packing
        self._list_ignored = list_ignored
        self._covered = covered
        # A leader of the last release would replace tasks for the label of their keys.
        self._labels_keys = stored.feature_level != PREVIOUS_LEVEL
        self.private: list[tuple[Source, WireMount]] = []
        self._purposes: dict[str, str] = {}
        self.new_copies: list[Source] = []
        self.is_full = False

    def fill(self, source: Source, mount: WireMount, top: Entry | None) -> WireMount:
        """Return a mount with its parts and its note; raises `OSError` and `InvalidError`."""
        self._packing.inputs.append(source.path)
        if top is None and mount.parts and isinstance(self._folder, TextFolder):
            source.is_key = self._labels_keys and not mount.volume and self._may_be_key(source)
            return self._keep_stored(source, mount)
        is_copy = self._is_copy(source, top)
        is_folder = not guessing.is_file_name(source.name, source.targets)
        if top is None and (mount.parts or not is_folder):
            raise InvalidError("the project has no such file: add it, or remove the mount")
        if is_copy and top and top.is_folder and not (mount.volume or source.override):
            self.new_copies.append(source)
        entries = [] if top is None else self._list_entries(source, mount, top)
        if is_copy:
            return self._fill_copy(source, mount, entries)
        if top is None:
            remedy = f"if they write there, set {format_override(source.name, VOLUME)}"
            self._packing.warn(source, f"it does not exist, so tasks get an empty folder; {remedy}")
            return WireMount(source.name, FILES, note="read-only files (none)")
        if self._may_be_key(source) and editing.is_private(
            source.name, top, partial(self._read, source)
        ):
            source.is_key = self._labels_keys
            return WireMount(source.name, FILES, parts=self._pack(source, entries), note=_KEY_NOTE)
        note = f"read-only files ({measure_entries(entries)})"
        if not source.override and any(use.is_writable for use in source.uses):
            note += f"; if tasks write there, set {format_override(source.name, WRITABLE)}"
        if not self._follows_mode(source):
            entries = [entry._replace(uid=-1, gid=-1) for entry in entries]
        return WireMount(source.name, FILES, parts=self._pack(source, entries), note=note)

    def _may_be_key(self, source: Source) -> bool:
        is_default = not source.override and self._follows_mode(source)
        return is_default and editing.has_private_name(source.name)

    def _follows_mode(self, source: Source) -> bool:
        return source.name not in self._stored.read_only_mounts

    def _is_copy(self, source: Source, top: Entry | None) -> bool:
        if source.override or source.is_copy:
            return source.override == WRITABLE or source.is_copy
        if not (is_writable(self._sources, source) and self._follows_mode(source)):
            return False
        return top is None or not editing.is_private(source.name, top, partial(self._read, source))

    def _read(self, source: Source, entry: Entry) -> bytes:
        return self._folder.read(join_path(source.path, entry.name), entry.size)

    def _list_entries(self, source: Source, mount: WireMount, top: Entry) -> list[Entry]:
        left: list[str] = []
        covered = [path for path in self._covered if path.startswith(f"{source.path}/")]
        admit, walk = self._packing.packer.admit, partial(self._packing.walk, source, mount, top)
        entries = None
        if covered and any(_WHOLE_PART.search(part) for part in mount.parts):
            # Its tasks have got these paths so far, and would be replaced only to lose them.
            with contextlib.suppress(InvalidError):
                entries = admit(walk((), left.append))
                copy.copy(self._packing.packer).pack(entries, partial(self._read, source))
                covered = []
        if covered or entries is None:
            left.clear()
            try:
                entries = admit(walk(covered, left.append))
            except InvalidError as error:
                raise self._explain_size(source, error) from error
        self._purposes[source.path] = _VISIBLE if covered else _WHOLE
        self._packing.inputs.extend(join_path(source.path, entry.name) for entry in entries)
        left = [
            name
            for name in left
            if posixpath.basename(name) != ".git"
            if join_path(source.path, name) not in self._sources
        ]
        if left:
            remedy = "a .env file goes up only if it is mounted by its name"
            self._packing.warn(source, f"left out: {_list_paths(left)} ({remedy})")
        return entries

    def _pack(self, source: Source, entries: list[Entry]) -> list[str]:
        try:
            return self._packing.pack(
                source, source.path, entries, self._purposes.get(source.path, _WHOLE)
            )
        except InvalidError as error:
            raise self._explain_size(source, error) from error

    def _explain_size(self, source: Source, error: InvalidError) -> InvalidError:
        self.is_full = True
        choice = format_override(source.name, VOLUME)
        return InvalidError(f"{error.message}: COPY them into the image, or for data set {choice}")

    def _keep_stored(self, source: Source, mount: WireMount) -> WireMount:
        """Keep the files of the last deployment, with the key files that are among them."""
        for inner, other in self._list_stored_keys(source) if mount.volume else ():
            self._add_private(inner, other)
        words = "writable" if mount.volume else "read-only"
        return replace(mount, note=f"{words} files, which stay as they are")

    def _list_stored_keys(self, source: Source) -> Iterator[tuple[Source, WireMount]]:
        for mount in self._stored.mounts:
            name = mount.source.removeprefix(f"{source.name}/")
            is_inner = name != mount.source and not name.startswith("../")
            is_in_memory = mount.kind == FILES and mount.parts and not mount.volume
            if is_inner and is_in_memory and editing.has_private_name(name):
                yield Source(join_path(source.path, name), mount.source, is_private=True), mount

    def _keep_absent_keys(self, source: Source) -> None:
        """Another clone of the project lacks the keys, and its deployment must not remove them."""
        for inner, mount in self._list_stored_keys(source):
            if inner.path not in self._sources and self._folder.find(inner.path) is None:
                self._add_private(inner, mount)
                remedy = "to remove it, deploy it once as an empty file"
                self._packing.warn(inner, f"it is not here, so tasks keep theirs; {remedy}")

    def _add_private(self, source: Source, mount: WireMount) -> None:
        if (own := self._sources.get(source.path)) is not None:
            own.is_private = True
        elif all(known.path != source.path for known, _ in self.private):
            source.is_key = self._labels_keys
            self.private.append((source, replace(mount, note=_KEY_NOTE)))

    def _fill_copy(self, source: Source, mount: WireMount, entries: list[Entry]) -> WireMount:
        family = source.volume
        state, read = self._stored.copies.get(family), partial(self._read, source)
        for entry in entries:
            check_path(entry.name)
        ignored = self._list_ignored(source.path) if entries else None
        entries = [self._hide_private(source, entry) for entry in entries]
        self._keep_absent_keys(source)
        entries = editing.add_roles(entries, ignored or (), read)
        databases = {entry.name for entry in entries if entry.role == ONCE}
        edits = editing.Edits(entries, [], [], [])
        if state and state.is_known:
            edits = editing.plan_edits(entries, ignored, state, source.settled, read)
            self._check_edits(source, edits)
        _check_logs(entry for entry in edits.entries if entry.name in databases)
        others = editing.list_equivalents(entries, edits, ignored or (), state or CopyState())
        deployed = (other for other in others if self._is_deployed(source, mount, other))
        entries = next(deployed, edits.entries) if mount.volume else edits.entries
        is_silent = state is not None and not state.is_known and mount.parts
        if is_silent and not self._is_deployed(source, mount, entries):
            raise InvalidError(
                "its edits cannot arrive, since its node does not say what tasks have written: "
                "bring that node back, restore the folder on another, or undo the edits"
            )
        parts = self._pack(source, entries) if entries else []
        name = name_copy(family, b"".join(self._packing.contents[part] for part in parts))
        note = f"writable files ({measure_entries(entries)})"
        note += f", merged into volume {state.volume}, which has what tasks wrote" if state else ""
        subpath = FILE if entries and not entries[0].is_folder else FOLDER
        return WireMount(source.name, FILES, name, subpath, parts=parts, note=note)

    def _is_deployed(self, source: Source, mount: WireMount, entries: list[Entry]) -> bool:
        """Tell whether the last deployment has had exactly these files."""
        try:
            archive = copy.copy(self._packing.packer).pack(entries, partial(self._read, source))
        except InvalidError:
            return False  # The databases have grown.
        return name_copy(find_family(mount.volume), archive) == mount.volume

    def _check_edits(self, source: Source, edits: editing.Edits) -> None:
        conflicts, kept, replaced = (
            [join_path(source.name, path) for path in paths]
            for paths in (edits.conflicts, edits.kept, edits.replaced)
        )
        if conflicts:
            raise InvalidError(
                f"both the project and a task have changed {_list_paths(conflicts)}, or add such "
                "files there: for each, or for its folder, "
                f"set {format_override(conflicts[0], REPLACE)} to deliver yours, or "
                f"`{KEEP}` to leave it to the tasks"
            )
        if kept:
            self._packing.warn(source, f"left out: {_list_paths(kept)}; tasks keep their own")
        if replaced:
            where = "it is saved in the volume under `replaced`, and no rollback brings it back"
            names = _list_paths(replaced)
            self._packing.warn(source, f"a task's version of {names} is replaced; {where}")

    def _hide_private(self, source: Source, entry: Entry) -> Entry:
        """Give a key file a mount of its own, and return the empty file that this covers."""
        path = join_path(source.path, entry.name)
        if not entry.name or not editing.is_private(path, entry, partial(self._read, source)):
            return entry
        inner = Source(path, posixpath.join(source.name, entry.name), is_private=True)
        if (own := self._sources.get(path)) is not None and own.override:
            return entry._replace(size=0)
        is_new = own is None and all(known.path != path for known, _ in self.private)
        parts = self._pack(inner, [entry._replace(name="")]) if is_new else []
        self._add_private(inner, WireMount(inner.name, FILES, parts=parts))
        return entry._replace(size=0)


def _list_paths(paths: list[str]) -> str:
    return some_of([printable(path, 200) for path in paths])


def _check_logs(databases: Iterable[Entry]) -> None:
    for entry in databases:
        if entry.size and entry.name.endswith(("-wal", "-journal")):
            raise InvalidError(
                f"part of a database is in {printable(entry.name, 300)}: stop the program "
                "that uses it, or open and close it once with sqlite3"
            )
