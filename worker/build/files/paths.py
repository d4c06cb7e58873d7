"""Resolves paths inside the root of a source or a step, which no link can leave.

Nothing changes these trees while the builder works on them: a context is fixed during a build, a
layer for ever, and a step's processes have ended. So a path without links stays one, and may be
used relative to the root's descriptor. The root itself is ".".
"""

from __future__ import annotations

import errno
import os
import stat

from proto.system.nesting import OVERLAY_PREFIX
from worker.files.beneath import LINKS_MAX

ROOT = "."


def join(directory: str, name: str) -> str:
    """Join two relative paths, either of which may be the root."""
    if ROOT in {directory, name}:
        return name if directory == ROOT else directory
    return f"{directory}/{name}"


def lstat(root: int, path: str) -> os.stat_result | None:
    """Return the status of a file whose directory has been resolved; None if it is missing."""
    try:
        return os.stat(path, dir_fd=root, follow_symlinks=False)
    except FileNotFoundError, NotADirectoryError:
        return None


def resolve(root: int, path: str) -> str:
    """Return the path without links to which a path leads, even if nothing is there.

    Raises:
        OSError: with ELOOP, the links form a loop.
    """
    left, found, links = path.split("/")[::-1], list[str](), 0
    while left:
        name = left.pop()
        if name == "..":
            del found[-1:]
        elif name not in {"", "."}:
            here = "/".join((*found, name))
            status = lstat(root, here)
            if status is None or not stat.S_ISLNK(status.st_mode):
                found.append(name)
                continue
            links += 1
            if links > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            target = os.readlink(here, dir_fd=root)
            if target.startswith("/"):
                found.clear()
            left += target.split("/")[::-1]
    return "/".join(found) or ROOT


def names_in(directory: int) -> list[str]:
    """Return the sorted names in an open directory."""
    return sorted(os.listdir(directory))


def of_descriptor(root: int, path: str) -> str:
    """Return a path for the calls that take no directory descriptor."""
    return f"/proc/self/fd/{root}/{path}"


def attributes_of(file: int | str) -> tuple[tuple[str, bytes], ...]:
    """Return the extended attributes that layers keep: capabilities and those of users."""
    follow = isinstance(file, int)
    try:
        names = os.listxattr(file, follow_symlinks=follow)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return ()
    return tuple(
        (name, os.getxattr(file, name, follow_symlinks=follow))
        for name in sorted(names)
        if name == "security.capability" or name.startswith("user.")
        if not name.startswith(OVERLAY_PREFIX)
    )
