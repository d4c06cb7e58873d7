"""Finds data inside a mount of writable files, such as its `uploads`, for a volume apart. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Iterator

from proto.volumes.copies import find_family
from stack.project import guessing
from stack.project.archive import Folder, join_path, walk
from stack.project.files import ListIgnored
from stack.project.sources import Source

_SKIPPED = frozenset({".git", "node_modules", "vendor"})
_LARGE_BYTES = 1024 * 1024
_LARGE_ENTRIES = 1000
"""A folder below both is not why files exceed their limits, and may be code with a name of data."""


def list_candidates(source: Source, folder: Folder, name: str = "") -> Iterator[Source]:
    """Yield the topmost folders in a source that have names of data; raises `OSError`."""
    for child in sorted(folder.list_children(join_path(source.path, name))):
        if not child.is_folder or child.name in _SKIPPED:
            continue
        inner = _nest(source, posixpath.join(name, child.name))
        if not guessing.has_data_name(inner.name, ()):
            yield from list_candidates(source, folder, posixpath.join(name, child.name))
        elif not any(map(guessing.is_server_target, inner.targets)):
            yield inner


def list_absent(
    source: Source, folder: Folder, volumes: Collection[str], name: str = ""
) -> Iterator[Source]:
    """Yield the folders that a fresh clone may lack, guessed from the last words of some volumes.

    The caller compares the volumes' names, which have a digest of the path. Raises `OSError`.
    """
    children = folder.list_children(join_path(source.path, name))
    words = [v.rpartition("_")[2].split("-")[:-1] for v in volumes if not find_family(v)]
    tails = {mark.join(w[i:]) for w in words for i in range(len(w)) for mark in "/-_"}
    for tail in sorted(tails - {child.name for child in children}):
        yield _nest(source, posixpath.join(name, tail))
    for child in sorted(children):
        if child.is_folder and child.name not in _SKIPPED:
            yield from list_absent(source, folder, volumes, posixpath.join(name, child.name))


def select_large(
    candidates: Iterable[Source], folder: Folder, list_ignored: ListIgnored
) -> Iterator[Source]:
    """Yield the folders that are large and have no files in git; raises `OSError`."""
    for inner in candidates:
        top = folder.find(inner.path)
        files = [e for e in walk(folder, inner.path, top, ()) if not e.is_folder] if top else []
        if len(files) < _LARGE_ENTRIES and sum(entry.size for entry in files) < _LARGE_BYTES:
            continue
        ignored = list_ignored(inner.path)
        own = (e.name for e in files if ignored is not None and e.name not in ignored)
        if {posixpath.basename(name) for name in own} <= guessing.PLACEHOLDERS:
            yield inner


def _nest(source: Source, name: str) -> Source:
    uses = [use._replace(target=posixpath.join(use.target, name)) for use in source.uses]
    return Source(
        posixpath.join(source.path, name), posixpath.join(source.name, name), uses, is_implied=True
    )
