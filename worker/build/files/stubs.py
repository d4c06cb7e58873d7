"""Removes from a step's layer the mount points that the runtime has created. This blocks.

A directory above one goes too if nothing else is in it and it hides no change.
"""

from __future__ import annotations

import errno
import os
import posixpath
import stat
from collections.abc import Iterable

from worker.build.files import paths
from worker.build.files.paths import ROOT
from worker.files import beneath, packing

# The runtime replaces a link at these paths, and follows one at the target of any other mount.
_OWN_MOUNTS = ("/dev", "/proc", "/sys", "/etc/hosts", "/etc/resolv.conf")


def remove_stubs(upper: int, lower: int, targets: Iterable[str]) -> None:
    """Clean the directory `upper`. `lower` is the root as the step found it."""
    points = {paths.resolve(lower, target) for target in targets}
    for path in _OWN_MOUNTS:
        above, name = posixpath.split(path)
        points.add(paths.join(paths.resolve(lower, above), name))
    for point in sorted(points, reverse=True):
        path = point
        while path != ROOT and _remove(upper, lower, path, is_point=path == point):
            path = posixpath.dirname(path) or ROOT


def _remove(upper: int, lower: int, path: str, *, is_point: bool) -> bool:
    """Remove a path if it is a stub; return whether the layer is without it now."""
    above, name = posixpath.split(path)
    try:
        # The step may have replaced a directory on the way by a link.
        parent = beneath.open_plain(upper, above or ROOT, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        if error.errno not in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP}:
            raise
        return error.errno == errno.ENOENT
    try:
        status, former = paths.lstat(parent, name), paths.lstat(lower, path)
        if status is None:
            return True
        is_new = former is None or (is_point and stat.S_ISLNK(former.st_mode))
        before = os.fstat(parent)
        if is_point and is_new and stat.S_ISREG(status.st_mode) and not status.st_size:
            os.unlink(name, dir_fd=parent)
        elif stat.S_ISDIR(status.st_mode) and (is_new or _is_unchanged(parent, name, former)):
            os.rmdir(name, dir_fd=parent)
        else:
            return False
        os.utime(parent, ns=(before.st_atime_ns, before.st_mtime_ns))
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise
        return False
    finally:
        os.close(parent)
    return True


def _is_unchanged(parent: int, name: str, former: os.stat_result | None) -> bool:
    """Tell whether a directory is a mere copy of that in the layers below."""
    status = os.stat(name, dir_fd=parent)
    return (
        former is not None
        and (status.st_mode, status.st_uid, status.st_gid)
        == (former.st_mode, former.st_uid, former.st_gid)
        and not packing.is_opaque(parent, name)
    )
