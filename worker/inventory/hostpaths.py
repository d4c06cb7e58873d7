"""Looks at the paths of this node that a project mounts, and creates them. All functions block."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from itertools import islice
from pathlib import Path

from proto.volumes.hostpaths import PathReport, PathState
from worker.inventory.probing import FILES_MAX, walk_files
from worker.runtime.linux.procfs import is_remote


def probe_paths(paths: Iterable[str], *, creates: bool) -> dict[str, PathReport]:
    """Describe some paths, after creating the missing ones as folders if that is asked for.

    Raises:
        OSError: one cannot be read or created.
    """
    found = {}
    for path in paths:
        # A file server may not respond, so nothing looks inside.
        if is_remote(path):
            found[path] = PathReport(PathState.SHARED)
            continue
        if creates and not os.path.lexists(path):
            Path(path).mkdir(mode=0o755, parents=True)
        found[path] = _probe_path(Path(path))
    return found


def _probe_path(path: Path) -> PathReport:
    try:
        status = path.stat()
    except FileNotFoundError, NotADirectoryError:
        return PathReport()
    if stat.S_ISREG(status.st_mode):
        return PathReport(PathState.DATA if status.st_size else PathState.EMPTY, status.st_ctime)
    if not stat.S_ISDIR(status.st_mode):
        return PathReport(PathState.SHARED)
    files = islice(walk_files(str(path)), FILES_MAX)
    times = [entry.st_ctime for entry in files if not stat.S_ISDIR(entry.st_mode)]
    return PathReport(PathState.DATA if times else PathState.EMPTY, max(times, default=0.0))
