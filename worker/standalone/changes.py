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

from worker.files import beneath, tree
from worker.files.packing import PATH_CHARACTERS_MAX, RUNTIME_FILES, is_whiteout

ChangeKind = Literal["changed", "added", "deleted"]


def changes_of(upper: Path, layers: Sequence[str]) -> list[tuple[str, ChangeKind]]:
    """Return the changed paths, sorted. This blocks.

    Args:
        upper: the directory with what the container has written.
        layers: the directories of the image's layers, lowest first.
    """
    if not upper.is_dir():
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
    levels = [("", iter(os.listdir(cursor.fd)))]  # noqa: PTH208 -- of a descriptor
    while levels:
        above, names = levels[-1]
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
            yield path, "changed" if _exists(layers, path) else "added"
            if stat.S_ISDIR(status.st_mode) and len(path) < PATH_CHARACTERS_MAX:
                cursor.enter(name)
                levels.append((path, iter(os.listdir(cursor.fd))))  # noqa: PTH208 -- the same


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
