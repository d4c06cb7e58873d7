"""Checks whether a disk is full, with the message that the whole worker uses."""

from __future__ import annotations

import errno
import os
from pathlib import Path

FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

# With less free space a disk counts as full: the files of a container take a few hundred kilobytes.
FREE_BYTES_MIN = 1024 * 1024


def full_disk(directory: Path) -> str:
    """Return a message if the file system of `directory` is full; "" otherwise.

    The free space is that of `df`. Some file systems have a reserve for root, but do not tell how
    much of it can be used.

    A missing directory does not count as full, as the code that uses it will raise an error. The
    message has no numbers, so that it does not change all the time.
    """
    try:
        found = os.statvfs(directory)
    except OSError:
        return ""
    # File systems without a fixed number of files report a total of 0.
    has_names = not found.f_files or found.f_ffree > 0
    if found.f_bavail * found.f_frsize >= FREE_BYTES_MIN and has_names:
        return ""
    what = "is full" if has_names else "is out of inodes"
    return (
        f"the disk of {directory} {what}: remove unused images and volumes (docker image prune, "
        "docker volume prune) or use a larger disk; running tasks are not affected"
    )
