"""Checks whether a disk is full, and keeps builds and blobs out of the reserve for Raft."""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from proto.errors import ResourceExhaustedError

FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

# With less free space a disk counts as full: the files of a container take a few hundred kilobytes.
FREE_BYTES_MIN = 1024 * 1024

RESERVE_BYTES_MAX = 1 << 30
"""What builds and the cluster's blobs leave free, for Raft and for the containers of tasks."""
RESERVE_PERCENT = 10
"""The reserve on a small disk."""
_RESERVE_INODES_MAX = 10_000

LOW_SHARE = 0.1
"""A disk with less of its space or inodes free is nearly full."""
LOW_BYTES_MAX = 20 << 30
"""With this much room a disk is not nearly full, however large it is."""
LOW_RESERVES_MIN = 2
"""On a small disk, the warning begins at this many times the reserve."""
PRESSURE_RESERVES = 0.5
"""The node cleans up when less than this many times the reserve is free beyond the warning."""
TRASH_RESERVES = 0.25
"""The same for the trash of volumes, which thus gives way after images and the build cache."""
_KEPT_LOGS_RESERVES = 1.0
"""The same for the logs of removed tasks, which give way before everything else."""


NOTE_VARIABLE = "SWARM_DISK_NOTE"
"""Names the file in which the daemon keeps a `DiskNote`, also for its child processes."""


MakeRoom = Callable[[Path, int, str], Awaitable[None]]
"""Has the trash give way to so many bytes in a directory, which a collection has asked for."""


async def make_no_room(_directory: Path, _needed_bytes: int, _collection: str) -> None:
    """Stand for the `MakeRoom` of a node without a trash."""


class DiskNote(msgspec.Struct, frozen=True):
    """What takes the space of a disk. Any user may get an error, so it names only kinds.

    Attributes:
        largest: the largest kinds with their sizes; `first` is the largest, without its size.
    """

    device: int
    first: str
    largest: str


def _read_note(directory: Path) -> DiskNote | None:
    """Return the daemon's note on a directory's disk; it has none while there is enough space."""
    try:
        note = msgspec.json.decode(Path(os.environ[NOTE_VARIABLE]).read_bytes(), type=DiskNote)
        return note if note.device == directory.stat().st_dev else None
    except KeyError, OSError, msgspec.DecodeError:
        return None  # The error that needs it is raised in any case.


def explain_space(directory: Path, *, has_sizes: bool = True) -> str:
    """Say what takes the space of a directory's disk, and where to learn more."""
    if (note := _read_note(directory)) is None:
        return "swarm system df shows what takes the space"
    return f"most is taken by {note.largest if has_sizes else note.first}; see swarm system df"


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
        f"the disk of {directory} {what}: {explain_space(directory, has_sizes=False)}; free "
        "some space or use a larger disk; running tasks are not affected"
    )


def reserve_bytes(total_bytes: int) -> int:
    """Return the reserve of a disk of this size."""
    return min(RESERVE_BYTES_MAX, total_bytes * RESERVE_PERCENT // 100)


def low_bytes(total_bytes: int) -> int:
    """Return the free space below which a disk of this size is nearly full."""
    usual = min(int(total_bytes * LOW_SHARE), LOW_BYTES_MAX)
    return max(usual, LOW_RESERVES_MIN * reserve_bytes(total_bytes))


def compute_cleanup_bytes(total_bytes: int) -> int:
    """Return the free space below which a node removes unused images and the build cache."""
    return low_bytes(total_bytes) + int(PRESSURE_RESERVES * reserve_bytes(total_bytes))


def reserve_inodes(total: int) -> int:
    """Return how many of so many inodes are reserved."""
    return min(_RESERVE_INODES_MAX, total * RESERVE_PERCENT // 100)


def count_low_inodes(total: int) -> int:
    """Return the free inodes below which a disk with so many is nearly full."""
    return max(int(total * LOW_SHARE), LOW_RESERVES_MIN * reserve_inodes(total))


def measure_shortage(directory: Path, reserves: float = TRASH_RESERVES) -> int:
    """Return how many bytes the trash has to free on a disk; at least 1 if inodes are short."""
    found = os.statvfs(directory)
    total = found.f_blocks * found.f_frsize
    wanted = low_bytes(total) + int(reserves * reserve_bytes(total))
    inodes = count_low_inodes(found.f_files) + reserves * reserve_inodes(found.f_files)
    return max(wanted - found.f_bavail * found.f_frsize, int(found.f_ffree < inodes))


def is_disk_short(directory: Path) -> bool:
    """Tell whether the trash in a directory cannot promise to keep a volume."""
    return directory.is_dir() and measure_shortage(directory) > 0


def measure_log_shortage(directory: Path) -> int:
    """Return the same for the logs of removed tasks."""
    return measure_shortage(directory, _KEPT_LOGS_RESERVES)


def spare_bytes(directory: Path) -> int:
    """Return the free space beyond the reserve; it is negative if the reserve is being used.

    Inodes have a reserve too. Without any beyond it, no space is spare.
    """
    found = os.statvfs(directory)
    spare = found.f_bavail * found.f_frsize - reserve_bytes(found.f_blocks * found.f_frsize)
    return min(spare, -1) if found.f_ffree < reserve_inodes(found.f_files) else spare


def check_reserve(directory: Path, needed_bytes: int = 0) -> None:
    """Refuse to write so much that the reserve of a directory's disk would be used.

    Raises:
        ResourceExhaustedError: there is not enough spare space.
    """
    if spare_bytes(directory) < needed_bytes:
        raise reserve_error(directory)


def reserve_error(directory: Path) -> ResourceExhaustedError:
    """Return the error for work that would use the reserve."""
    found = os.statvfs(directory)
    reserve = reserve_bytes(found.f_blocks * found.f_frsize)
    return ResourceExhaustedError(
        f"no space left on device: the last {reserve >> 20} MiB of the disk of {directory} are "
        f"reserved for the cluster's state; {explain_space(directory)}"
    )
