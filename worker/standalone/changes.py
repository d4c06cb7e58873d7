"""Lists what a container has changed in the file system of its image, for `docker diff`.

Source: the kernel's Documentation/filesystems/overlayfs.rst (whiteouts, opaque directories).
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal

from proto.system.paths import is_directory
from worker.files import beneath, tree
from worker.files.packing import (
    PATH_CHARACTERS_MAX,
    RUNTIME_FILES,
    is_opaque,
    is_provided,
    is_whiteout,
)

ChangeKind = Literal["changed", "added", "deleted"]


def changes_of(upper: Path, layers: Sequence[str]) -> list[tuple[str, ChangeKind]]:
    """Return the changed paths, sorted. This blocks.

    Args:
        upper: the directory with what the container has written.
        layers: the directories of the image's layers, lowest first.
    """
    if not is_directory(upper):
        return []
    with contextlib.ExitStack() as stack:
        below = []
        for layer in reversed(layers):
            below.append(os.open(layer, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC))
            stack.callback(os.close, below[-1])
        top = os.open(upper, tree.DIRECTORY_FLAGS)
        stack.callback(os.close, top)
        cursor = stack.enter_context(tree.Cursor(top))
        found = [one for one in _walked(cursor, below) if one[0] not in RUNTIME_FILES]
    has_others = any(path.startswith("/etc/") for path, _ in found)
    return sorted(one for one in found if one != ("/etc", "changed") or has_others)


def _walked(cursor: tree.Cursor, layers: Sequence[int]) -> Iterator[tuple[str, ChangeKind]]:
    # Each level says whether the directory, or one above it, has replaced that of the image.
    levels = [("", iter(os.listdir(cursor.fd)), False)]  # noqa: PTH208 -- of a descriptor
    while levels:
        above, names, is_new = levels[-1]
        name = next(names, None)
        if name is None:
            levels.pop()
            if levels:
                cursor.leave()
            continue
        path = f"{above}/{name}"
        # The container may be changing its files.
        with contextlib.suppress(OSError):
            status = os.stat(name, dir_fd=cursor.fd, follow_symlinks=False)
            if is_whiteout(status):
                yield path, "deleted"
                continue
            if is_provided(path, status):
                continue
            yield path, "changed" if _exists(layers, path) else "added"
            if stat.S_ISDIR(status.st_mode) and len(path) < PATH_CHARACTERS_MAX:
                replaces = is_new or is_opaque(cursor.fd, name)
                cursor.enter(name)
                inside = os.listdir(cursor.fd)  # noqa: PTH208 -- the same
                levels.append((path, iter(inside), replaces))
                for gone in _names_below(layers, path).difference(inside) if replaces else ():
                    yield f"{path}/{gone}", "deleted"


def _names_below(layers: Sequence[int], path: str) -> set[str]:
    """Return the names in a directory of the image."""
    names: set[str] = set()
    for layer in layers:
        with contextlib.suppress(OSError):
            found = beneath.open_plain(layer, f".{path}", tree.DIRECTORY_FLAGS)
            try:
                names.update(os.listdir(found))  # noqa: PTH208 -- of a descriptor
                if is_opaque(found, "."):
                    break
            finally:
                os.close(found)
    return {name for name in names if _exists(layers, f"{path}/{name}")}


def _exists(layers: Sequence[int], path: str) -> bool:
    """Tell whether the image has a path; `layers` are open directories, the topmost first."""
    for layer in layers:
        try:
            found = beneath.open_in_root(layer, path, os.O_PATH | os.O_NOFOLLOW)
        except OSError:
            continue
        try:
            return not is_whiteout(os.fstat(found))
        finally:
            os.close(found)
    return False
