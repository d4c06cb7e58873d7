"""Decides when the log file of a container is closed, so that all its files keep to their limit.

A file is looked at the more often the sooner it will be full, and closed a moment before rather
than after that. What older files have too much is taken off the room of the newest.

It also decides what logs lose before they fill the disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from proto.containers.logdrivers import KEPT_BYTES, KEPT_FILES
from proto.ids import ContainerID
from worker.diskspace import reserve_bytes
from worker.runtime.api import JsonLogLimits, LogConfig

PAUSE_SECONDS_MAX = 0.1
"""How much output a container can write over its limit at most, if it suddenly writes faster."""
PAUSE_SECONDS_MIN = 0.02

# A container may write as fast as this all of a sudden.
_BYTES_A_SECOND_MAX = 100 << 20
# A file is closed early by this part of its size at most, so that the lines are kept that the limit
# has room for.
_EARLY_PART = 1 / 16

CUT_RESERVES = 1.5
"""Logs are cut when less than this many times the disk's reserve is free, so that builds go on."""
_FREE_BYTES_WANTED = 64 << 20
_FREE_PART_WANTED = 1 / 20
_DISK_PAUSE_SECONDS_MAX = 10.0
# All containers together.
_DISK_BYTES_A_SECOND_MAX = 1 << 30
_WRITTEN_SECONDS_MAX = 10.0
_HOLE_BYTES = 1 << 16
"""Holes end at multiples of this, which is one of every file system's blocks."""


class LogGrowth(msgspec.Struct, frozen=True):
    """The size of a log file at one moment, and by how many bytes a second it grows."""

    size: int
    seen_at: float
    rate: float = 0.0

    def now(self, size: int, now: float) -> LogGrowth:
        """Return the growth from a later look at the same file."""
        seconds = max(now - self.seen_at, PAUSE_SECONDS_MIN / 2)
        return LogGrowth(size, now, max(0, size - self.size) / seconds)


def is_unlimited(config: LogConfig) -> bool:
    """Tell whether a log has no limit, although nobody has asked for that by `max-size=-1`."""
    is_chosen = bool(config.options.get("max-size"))
    return config.driver == "json-file" and not config.max_bytes and not is_chosen


def add_default_limit(config: LogConfig) -> LogConfig:
    """Limit a log that has no `max-size`. One file is kept as two halves, as in `log_of`."""
    if not is_unlimited(config):
        return config
    files = config.files_max if config.options.get("max-file") else KEPT_FILES
    return msgspec.structs.replace(
        config,
        max_bytes=KEPT_BYTES // 2 if files == 1 else KEPT_BYTES,
        files_max=max(2, files),
        json=config.json and JsonLogLimits(max_bytes=KEPT_BYTES, files_max=files),
    )


def room_of(max_bytes: int, files_max: int, older_bytes: int) -> int:
    """Return the size at which the newest of several log files is closed.

    It is at least half of the usual size: a file that has grown without a daemon would else cost
    the newest lines.
    """
    return max(max_bytes // 2, min(max_bytes, max_bytes * files_max - older_bytes), 1)


def seconds_until_full(growth: LogGrowth, room: int) -> float:
    """Return how long a file can be left alone; 0 if it has to be closed now."""
    left = room - growth.size
    if left <= 0 or left < min(growth.rate * PAUSE_SECONDS_MIN, room * _EARLY_PART):
        return 0.0
    pause = left / max(growth.rate, _BYTES_A_SECOND_MAX)
    return min(PAUSE_SECONDS_MAX, max(PAUSE_SECONDS_MIN, pause))


# --- a disk that is almost full ---------------------------------------------------------------


class LogUse(msgspec.Struct, frozen=True):
    """What the log of a container takes on the disk, and when it was last written."""

    container_id: ContainerID
    used_bytes: int
    written_at: float


def free_bytes_wanted(disk_bytes: int) -> int:
    """Return the least that cutting logs must be able to free: a smaller log is left alone."""
    return min(_FREE_BYTES_WANTED, int(disk_bytes * _FREE_PART_WANTED))


def cut_threshold_bytes(disk_bytes: int) -> int:
    """Return how much of a disk logs leave free."""
    return int(CUT_RESERVES * reserve_bytes(disk_bytes))


def seconds_until_short(free_bytes: int, wanted_bytes: int) -> float:
    """Return how long a disk can be left alone; 0 if there is too little space already."""
    left = free_bytes - wanted_bytes
    if left <= 0:
        return 0.0
    return min(_DISK_PAUSE_SECONDS_MAX, max(PAUSE_SECONDS_MAX, left / _DISK_BYTES_A_SECOND_MAX))


def log_to_shorten(uses: Iterable[LogUse], wanted_bytes: int, now: float) -> ContainerID | None:
    """Return whose log is shortened: the largest that is being written; None if all are small."""
    found = [
        use
        for use in uses
        if use.used_bytes >= wanted_bytes and use.written_at > now - _WRITTEN_SECONDS_MAX
    ]
    largest = max(found, key=lambda use: (use.used_bytes, use.container_id), default=None)
    return None if largest is None else largest.container_id


def holes_of(files: Sequence[tuple[int, int]]) -> list[int]:
    """Return up to where each file of a log becomes a hole, for its older half to be free.

    Args:
        files: the length of each file, oldest first, and how much of it is on the disk: the rest
            is a hole at its beginning.
    """
    left = sum(used for _, used in files) // 2
    ends = []
    for length, used in files:
        freed = min(left, used)
        left -= freed
        ends.append(max(0, length - used + freed) // _HOLE_BYTES * _HOLE_BYTES if freed else 0)
    return ends
