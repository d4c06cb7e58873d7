"""Decides which files of a writable mount a deployment delivers to its working copy. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

from proto.containers.archives import IGNORED, ONCE
from proto.deployments.projects import CopyState
from proto.volumes.copies import digest_content, is_within, list_ancestors
from stack.project import guessing
from stack.project.archive import Entry
from stack.project.sources import KEEP

_PRIVATE_NAME = re.compile(
    r"\.env(\..+)?|.+\.(env|key|pem|p12|pfx|jks|keystore)|id_(rsa|ecdsa|ed25519)|ssh_host_.+_key"
)
_PUBLIC_NAME = re.compile(r".*\.(example|sample|dist|template)")
_KEY_BYTES_MAX = 64 * 1024
_DATABASE_ENDINGS = ("-wal", "-shm", "-journal")

Read = Callable[[Entry], bytes]


class Edits(NamedTuple):
    """The entries to deliver, the paths that stay on this machine, and those changed twice."""

    entries: list[Entry]
    left_out: list[str]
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


def is_database_part(path: str) -> bool:
    """Tell whether a file is a database, or the log beside one."""
    stems = (path.removesuffix(ending) for ending in _DATABASE_ENDINGS)
    return any(map(guessing.is_database_file, stems))


def plan_edits(
    entries: Iterable[Entry],
    ignored: Collection[str] | None,
    state: CopyState | None,
    settled: Mapping[str, str],
    read: Read,
) -> Edits:
    """Compare a mount's files with its copy, which has a `state` once tasks have written to it.

    Args:
        entries: the files, parents first.
        ignored: the files that git ignores; None outside git.
        state: what its node says.
        settled: the paths for which the user has chosen a version.
        read: returns a file's content.
    """
    marked = [_add_role(entry, ignored or ()) for entry in entries]
    if state is None:
        return Edits(marked, [], [])
    edits, created = Edits([], [], []), set(state.created)
    folders, kept = set(state.folders), [path for path in settled if settled[path] == KEEP]
    delivered = {*state.files, *folders, ""}
    written = {posixpath.dirname(path) for path in created}
    tracked = set[str]()
    for entry in marked if ignored is not None else ():
        if not entry.is_folder and not entry.role:
            tracked.update((entry.name, *list_ancestors(entry.name)))
    dropped, present = set[str](), {entry.name for entry in marked}
    removed = {digest for path, digest in state.files.items() if path not in present}
    for entry in marked:
        path, above = entry.name, posixpath.dirname(entry.name)
        # A new file where tasks write is this machine's own data, unless it is in git.
        is_beside_data = above in dropped or path in created
        is_beside_data = is_beside_data or (above in written and not entry.is_folder)
        is_own = path in delivered or path in tracked or is_within(path, settled)
        if is_beside_data and not is_own and entry.size and removed:
            is_own = above not in dropped and _digest(entry, read) in removed  # It was renamed.
        if entry.role == ONCE or (is_beside_data and not is_own):
            dropped.add(path)
            if not entry.is_folder:
                edits.left_out.append(path)
            continue
        edits.entries.append(entry)
        if path in created:
            written.add(path)
        if not is_within(path, kept) and _is_changed_twice(entry, state, folders, created, read):
            edits.conflicts.append(path)
    return edits


def _add_role(entry: Entry, ignored: Collection[str]) -> Entry:
    if entry.is_folder:
        return entry
    role = ONCE if is_database_part(entry.name) else IGNORED if entry.name in ignored else ""
    return entry._replace(role=role)


def _is_changed_twice(
    entry: Entry, state: CopyState, folders: set[str], created: set[str], read: Read
) -> bool:
    if entry.name not in state.changed:
        if entry.name not in folders:
            return entry.name in created
        # A folder that becomes a file has no place for what tasks have put into it.
        return not entry.is_folder and any(is_within(path, [entry.name]) for path in created)
    return _digest(entry, read) not in {state.files.get(entry.name), state.changed[entry.name]}


def _digest(entry: Entry, read: Read) -> str:
    content = read(entry) if entry.size else entry.link.encode(errors="surrogateescape")
    return digest_content([content], is_link=bool(entry.link))
