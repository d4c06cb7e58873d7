"""Checks that a restore fits on the node's disk, and into a replicated volume.

A backup's size counts holes and each hard link, and a dump can be larger than its database. So if
that size does not fit, restic is asked for the least that the content can take, and only that
refuses a restore. `watch_space` ends one that turns out to be larger.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from gotext.units import human_size
from proto.errors import ResourceExhaustedError
from worker.backups.activity import (
    run_on_disk,
)
from worker.backups.restic import Restic, restores_holes
from worker.diskspace import explain_space, reserve_bytes, spare_bytes
from worker.files import tree

_WATCH_SECONDS = 0.2
_BLOCK_BYTES = 512
_GROWTH_FACTOR = 1.25
"""Covers the metadata of the new files, and the larger reserve of a larger volume."""


class Destination(NamedTuple):
    """A file system that a restore writes to.

    Attributes:
        replica: the name of the replicated volume at `path`; "" for the node's disk.
        keeps_reserve: whether some space has to stay free for running containers.
        margin_bytes: how much has to stay free beyond that.
    """

    path: Path
    replica: str = ""
    keeps_reserve: bool = True
    margin_bytes: int = 0

    def measure_free(self) -> int:
        """Return how much the restore may take; it is negative if the reserve is in use."""
        found = os.statvfs(self.path)
        free = spare_bytes(self.path) if self.keeps_reserve else found.f_bavail * found.f_frsize
        return free - self.margin_bytes


async def check_fit(
    destination: Destination, restic: Restic, snapshot: str, size_bytes: int, *, is_dump: bool
) -> None:
    """Refuse a backup that cannot fit, before any of its data is fetched.

    Raises:
        ResourceExhaustedError: the message has the size that is needed.
    """
    if size_bytes <= destination.measure_free():
        return
    if is_dump:
        least = await restic.measure_snapshot(snapshot, "raw-data")
    elif destination.replica or await restores_holes():
        least = await restic.measure_snapshot(snapshot, "blobs-per-file")
    else:  # This version allocates each file at its full size.
        least = size_bytes = await restic.measure_snapshot(snapshot, "restore-size")
    if least > (free := destination.measure_free()):
        sizes = dict.fromkeys(human_size(size, 3) for size in (min(least, size_bytes), size_bytes))
        needed = f"about {human_size(size_bytes, 3)}" if is_dump else " to ".join(sizes)
        raise _describe_lack(destination, needed, free, size_bytes - free)


async def check_copy_fits(destination: Destination, content: Path) -> None:
    """Raise as `check_fit` does unless a directory that nothing changes can be copied."""
    size_bytes = await run_on_disk(partial(_measure_tree, content))
    if size_bytes > (free := destination.measure_free()):
        raise _describe_lack(destination, human_size(size_bytes, 3), free, size_bytes - free)


async def watch_space(destination: Destination, size_bytes: int) -> None:
    """Raise as `check_fit` does when the restore of a backup reaches the reserve."""
    free = destination.measure_free()
    while destination.measure_free() >= 0:  # noqa: ASYNC110 -- the kernel has no event for it
        await asyncio.sleep(_WATCH_SECONDS)
    needed = f"up to {human_size(size_bytes, 3)}" if size_bytes > free else "more than is free"
    raise _describe_lack(destination, needed, free, size_bytes)


def _describe_lack(
    destination: Destination, needed: str, free_bytes: int, missing_bytes: int
) -> ResourceExhaustedError:
    found, name = os.statvfs(destination.path), destination.replica
    total, free = found.f_blocks * found.f_frsize, human_size(max(free_bytes, 0), 3)
    start = f"no space left on device: the restore needs {needed}"
    if destination.margin_bytes:
        kept = human_size(destination.margin_bytes + reserve_bytes(total), 3)
        return ResourceExhaustedError(
            f"it needs {needed}, and the disk of {destination.path} has {free} beyond the {kept} "
            f"that a drill leaves free; {explain_space(destination.path)}"
        )
    if not name:
        return ResourceExhaustedError(
            f"{start}, and the disk of {destination.path} has {free} beyond its reserve; "
            f"{explain_space(destination.path)}"
        )
    size_mib = (total + int(missing_bytes * _GROWTH_FACTOR) + reserve_bytes(total) >> 20) + 1
    return ResourceExhaustedError(
        f"{start}, and volume {name} has {free} to spare beside its present content: run swarm "
        f"volume update --opt size={size_mib}M {name}, or restore to another volume with --to"
    )


def is_larger(path: Path, size_bytes: int) -> bool:
    """Tell whether a directory or file has more than a size; it blocks only until it knows."""
    if not path.is_dir():
        return _measure_file(path.stat()) > size_bytes
    return _measure_tree(path, size_bytes) > size_bytes


def _measure_file(status: os.stat_result) -> int:
    return min(status.st_size, status.st_blocks * _BLOCK_BYTES) // max(status.st_nlink, 1)


def _measure_tree(path: Path, enough_bytes: float = math.inf) -> int:
    top, total = os.open(path, tree.DIRECTORY_FLAGS), 0
    try:
        for size in tree.walked(top, _measure_files, crosses_mounts=False):
            if (total := total + size) > enough_bytes:
                break
        return total
    finally:
        os.close(top)


def _measure_files(directory: int, below: list[str]) -> Iterator[int]:
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                below.append(entry.name)
            else:
                with contextlib.suppress(FileNotFoundError):  # A task has deleted it meanwhile.
                    yield _measure_file(entry.stat(follow_symlinks=False))
