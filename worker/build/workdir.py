"""Removes the builder's temporary directories, with whatever is still mounted in them."""

from __future__ import annotations

import os
import re
from pathlib import Path

from worker.build.settings import BuilderSettings
from worker.files import tree
from worker.runtime import syscalls

_MOUNT_POINT_FIELD = 4


def remove_with_mounts(directory: Path) -> None:
    """Unmount everything below a directory, and delete it. This blocks.

    Raises:
        OSError: something cannot be unmounted or deleted.
    """
    prefix = os.fsencode(directory.resolve()) + b"/"
    for line in reversed(Path("/proc/self/mountinfo").read_bytes().splitlines()):
        field = line.split(b" ")[_MOUNT_POINT_FIELD]
        point = re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), field)
        if point.startswith(prefix):
            syscalls.unmount_all(os.fsdecode(point))
    tree.remove(directory)


def empty_temporary(settings: BuilderSettings) -> None:
    """Remove the temporary files of all builds and transports; raises as `remove_with_mounts`."""
    for directory in (settings.work_dir, settings.scratch_dir):
        for entry in list(directory.glob("*")):
            remove_with_mounts(entry)
