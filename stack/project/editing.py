"""Decides which files of a writable mount a deployment delivers to its working copy. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

from proto.containers.archives import IGNORED, KEPT, ONCE
from proto.deployments.projects import CopyState
from proto.volumes.copies import DIRECTORY, LOG_ENDINGS, digest_content, is_within, list_ancestors
from stack.project import guessing
from stack.project.archive import Entry
from stack.project.sources import KEEP, REPLACE

_PRIVATE_NAME = re.compile(
    r"\.env(\..+)?|.+\.(env|key|pem|p12|pfx|jks|keystore)|id_(rsa|ecdsa|ed25519)|ssh_host_.+_key"
)
_PUBLIC_NAME = re.compile(r".*\.(example|sample|dist|template)")
_KEY_BYTES_MAX = 64 * 1024
_PAGE_BYTES_MIN = 512  # Source: https://sqlite.org/fileformat.html

Read = Callable[[Entry], bytes]


class Edits(NamedTuple):
    """What a deployment does with a mount's files.

    Attributes:
        entries: those to deliver.
        kept: the paths at which the tasks' version stays.
        replaced: those at which it gives way.
        conflicts: those for which the user has to choose one of the two.
    """

    entries: list[Entry]
    kept: list[str]
    replaced: list[str]
    conflicts: list[str]


def is_private(path: str, entry: Entry, read: Read) -> bool:
    """Tell whether a file has variables or a private key, which must reach no node's disk."""
    if not (entry.size and has_private_name(path)):
        return False
    is_pem = path.lower().endswith(".pem")
    return not is_pem or (entry.size <= _KEY_BYTES_MAX and b"PRIVATE KEY-----" in read(entry))


def has_private_name(path: str) -> bool:
    """Tell whether a file may be such a one."""
    name = posixpath.basename(path).lower()
    return bool(_PRIVATE_NAME.fullmatch(name)) and not _PUBLIC_NAME.fullmatch(name)


def add_roles(entries: list[Entry], ignored: Collection[str], read: Read) -> list[Entry]:
    """Mark the databases with the logs beside them, and the files that git ignores."""
    databases = {entry.name for entry in entries if _is_database(entry, read)}
    databases |= {name + ending for name in databases for ending in LOG_ENDINGS}
    return _assign_roles(entries, databases, ignored)


def _assign_roles(
    entries: list[Entry], databases: Collection[str], ignored: Collection[str]
) -> list[Entry]:
    def choose_role(path: str) -> str:
        return ONCE if path in databases else IGNORED if path in ignored else ""

    return [e if e.is_folder else e._replace(role=choose_role(e.name)) for e in entries]


def _is_database(entry: Entry, read: Read) -> bool:
    """It has SQLite's header, or is no text and has a database's name."""
    if entry.is_folder or entry.link or not entry.name:
        return False
    if guessing.is_database_file(entry.name):
        return not entry.size or b"\0" in read(entry)[:4096]
    has_pages = entry.size and not entry.size % _PAGE_BYTES_MIN
    return bool(has_pages) and read(entry).startswith(guessing.SQLITE_MAGIC)


def plan_edits(
    entries: list[Entry],
    ignored: Collection[str] | None,
    state: CopyState,
    settled: Mapping[str, str],
    read: Read,
) -> Edits:
    """Compare a mount's files with a copy to which tasks have written.

    Args:
        entries: the files with their roles, parents first.
        ignored: the files that git ignores; None outside git.
        state: what its node says.
        settled: the paths for which the user has chosen a version.
        read: returns a file's content.
    """
    copy, edits = _Copy(state, read), Edits([], [], [], [])
    for found in entries:
        path, is_database = found.name, found.role == ONCE
        is_ignored = path in (ignored or ())
        entry = found._replace(role=IGNORED * is_ignored) if is_database else found
        is_foreign = path not in state.files and (ignored is None or is_ignored)
        choice = next(filter(None, map(settled.get, (path, *list_ancestors(path)))), "")
        is_generated = is_ignored and is_foreign and choice != REPLACE and copy.is_generated(entry)
        if is_generated or (is_database and copy.has_database(path)):
            edits.kept.append(path)
        elif copy.has_changed(entry):
            {KEEP: edits.kept, REPLACE: edits.replaced}.get(choice, edits.conflicts).append(path)
            if choice != KEEP or not is_foreign:
                edits.entries.append(entry._replace(role=KEPT) if choice == KEEP else entry)
        elif is_foreign and choice != REPLACE and (is_database or copy.has_similar(entry)):
            # It may be an edit, or what the same program has written on this machine.
            (edits.kept if choice == KEEP else edits.conflicts).append(path)
        else:
            edits.entries.append(entry)
    sent = {
        up for entry in edits.entries if not entry.is_folder for up in list_ancestors(entry.name)
    }
    sent.update(state.folders, edits.replaced)
    needed = (
        entry
        for entry in edits.entries
        if not entry.is_folder or entry.name in sent or not copy.is_created(entry.name)
    )
    return edits._replace(entries=list(needed))


def list_equivalents(
    entries: list[Entry], edits: Edits, ignored: Collection[str], state: CopyState
) -> list[list[Entry]]:
    """Return the archives that tasks can keep instead of `edits`, as only their databases differ.

    They are that of a first copy, and the two of release 0.4, which has told databases by name.
    """
    databases = {entry.name for entry in entries if entry.role == ONCE}
    if edits.replaced or not databases.issuperset(edits.kept):
        return []
    names = {entry.name for entry in entries if guessing.is_database_file(entry.name)}
    names |= {name + ending for name in names for ending in LOG_ENDINGS}
    by_name = _assign_roles(entries, names, ignored)
    found = [entries, by_name]
    if names.isdisjoint(state.files) and {*state.created} >= names & {e.name for e in entries}:
        found.append([entry for entry in by_name if entry.role != ONCE])
    return [other for i, other in enumerate(found) if other not in (edits.entries, *found[:i])]


class _Copy:
    def __init__(self, state: CopyState, read: Read) -> None:
        self._state, self._read = state, read
        self._created, self._folders = set(state.created), set(state.folders)
        self._kinds = set(map(_find_kind, state.created))

    def is_created(self, path: str) -> bool:
        """Tell whether tasks have created a path, or a folder above it."""
        return not self._created.isdisjoint((path, *list_ancestors(path)))

    def is_generated(self, entry: Entry) -> bool:
        """Tell whether both sides have created a file that differs, as a cache or a log."""
        return self.is_created(entry.name) and self.has_changed(entry)

    def has_similar(self, entry: Entry) -> bool:
        """Tell whether tasks create other files of that type in the same folder."""
        is_new = not (entry.is_folder or entry.name in self._created)
        return is_new and _find_kind(entry.name) in self._kinds

    def has_database(self, path: str) -> bool:
        """Tell whether tasks have used a database, or the one that a log belongs to."""
        stem = next((path.removesuffix(e) for e in LOG_ENDINGS if path.endswith(e)), path)
        names = (stem + ending for ending in ("", *LOG_ENDINGS))
        return any(self.is_created(name) or self._state.changed.get(name) for name in names)

    def has_changed(self, entry: Entry) -> bool:
        """Tell whether the project changes a path that a task has changed too."""
        path, state = entry.name, self._state
        if entry.is_folder:  # What is in it is compared on its own.
            return path not in self._folders and state.changed.get(path, "") not in {"", DIRECTORY}
        if path in state.changed:
            return self._digest(entry) not in {state.files.get(path), state.changed[path]}
        if path in self._folders:  # A file has no place for what tasks have put into that folder.
            return any(is_within(inner, [path]) for inner in (*self._created, *self._list_edited()))
        return self.is_created(path)

    def _list_edited(self) -> Iterable[str]:
        return (path for path, digest in self._state.changed.items() if digest)

    def _digest(self, entry: Entry) -> str:
        content = self._read(entry) if entry.size else entry.link.encode(errors="surrogateescape")
        return digest_content([content], is_link=bool(entry.link))


def _find_kind(path: str) -> tuple[str, str]:
    """Return a file's folder and its extension, in which a serial number does not count."""
    return posixpath.dirname(path), posixpath.splitext(path)[1].rstrip("0123456789")
