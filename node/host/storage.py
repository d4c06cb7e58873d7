"""Describes the file system that holds the containers' layers, for `docker info`."""

from __future__ import annotations

import os
from pathlib import Path

# Docker names these by their common magic number.
_EXT = frozenset({"ext2", "ext3", "ext4"})


def backing_filesystem(directory: Path) -> str:
    """Return the type of the file system of a directory, by Docker's name for it."""
    descriptor = os.open(directory, os.O_PATH | os.O_CLOEXEC)
    try:
        facts = Path(f"/proc/self/fdinfo/{descriptor}").read_bytes().split()
    finally:
        os.close(descriptor)
    mount_id = facts[facts.index(b"mnt_id:") + 1]
    for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n"):
        if line.startswith(mount_id + b" "):
            kind = line.partition(b" - ")[2].split()[0].decode(errors="replace")
            return "extfs" if kind in _EXT else kind
    return "<unknown>"
