"""Judges the free space of a disk, for the cluster, `doctor`, `swarm info` and the metrics. Pure.

As a disk fills, these things happen in this order: the logs of removed tasks give way, the node
removes what it can fetch or build again (`is_under_pressure`), the trash of volumes gives way, the
disk is reported as LOW, large logs lose their older half (`worker/runtime/logs/size_limits.py`),
and at the reserve it is FULL.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import msgspec

from gotext.units import binary_size
from proto.monitoring.diskusage import DiskItem
from proto.objects import DiskState, DiskStatus
from worker import diskspace
from worker.diskspace import count_low_inodes, reserve_bytes, reserve_inodes

LOW_SHARE, LOW_BYTES_MAX = diskspace.LOW_SHARE, diskspace.LOW_BYTES_MAX
LOW_RESERVES_MIN, PRESSURE_RESERVES = diskspace.LOW_RESERVES_MIN, diskspace.PRESSURE_RESERVES
low_bytes = diskspace.low_bytes
RECOVERY_RESERVES = 0.25
"""A state ends only when this many times the reserve is free beyond its threshold."""

FILLING_SECONDS = 24 * 3600
"""A disk that will be full within this time is FILLING, until twice this time is left."""
TREND_STEP_SECONDS = 20 * 60
TREND_STEPS = 6
"""The forecast needs growth in all but one of this many steps, which one pull or build is not."""

REFRESH_SECONDS = 3600
REFRESH_SHARE = 0.01
"""Within one state, a status is replaced after that time, if this share of the disk has changed."""

NAMED_MAX = 3

Trend = tuple[tuple[float, int], ...]
"""Recent times in seconds, each with the free bytes then."""


class DiskSample(msgspec.Struct, frozen=True):
    """A file system at one moment. One without a fixed number of inodes has a total of 0."""

    total_bytes: int
    free_bytes: int
    total_inodes: int = 0
    free_inodes: int = 0


def is_under_pressure(disk: DiskSample) -> bool:
    """Tell whether to remove unused images and the build cache, so that no warning is needed."""
    return missing_bytes(disk) > 0 or lacks_inodes(disk)


def missing_bytes(disk: DiskSample) -> int:
    """Return how much has to be freed to end the pressure on a disk's space."""
    return max(0, diskspace.compute_cleanup_bytes(disk.total_bytes) - disk.free_bytes)


def lacks_inodes(disk: DiskSample) -> bool:
    """Tell whether a disk has nearly run out of inodes."""
    return disk.free_inodes < count_low_inodes(disk.total_inodes)


def extend_trend(trend: Trend, free_bytes: int, now: float) -> Trend:
    """Add a sample if a step has passed since the last one."""
    if trend and now - trend[-1][0] < TREND_STEP_SECONDS:
        return trend
    return (*trend[-TREND_STEPS:], (now, free_bytes))


def estimate_growth(trend: Trend) -> float:
    """Return the bytes a second by which a disk fills steadily; 0 if it does not."""
    if len(trend) <= TREND_STEPS:
        return 0.0
    rates = sorted((was - free) / (now - then) for (then, was), (now, free) in pairwise(trend))
    return max(0.0, rates[1])


def judge_disk(
    disk: DiskSample, growth: float = 0.0, former: DiskState | None = None
) -> DiskStatus | None:
    """Return what is wrong with a disk; None if all is well.

    Args:
        disk: its present sample.
        growth: the result of `estimate_growth`.
        former: the state that was last reported, which lasts a little beyond its threshold.
    """
    reserve, inodes = reserve_bytes(disk.total_bytes), reserve_inodes(disk.total_inodes)
    seconds = int(max(0, disk.free_bytes - reserve) / growth) if growth else None
    for state, bytes_min, inodes_min in (
        (DiskState.FULL, reserve, inodes),
        (DiskState.LOW, low_bytes(disk.total_bytes), count_low_inodes(disk.total_inodes)),
    ):
        margin = RECOVERY_RESERVES if former in {state, DiskState.FULL} else 0
        lacks_bytes = disk.free_bytes < bytes_min + margin * reserve
        if lacks_bytes or disk.free_inodes < inodes_min + margin * inodes:
            seconds = 0 if state is DiskState.FULL else seconds
            return DiskStatus(
                state, disk.total_bytes, disk.free_bytes, seconds, lacks_inodes=not lacks_bytes
            )
    if seconds is not None and seconds < FILLING_SECONDS * (1 if former is None else 2):
        return DiskStatus(DiskState.FILLING, disk.total_bytes, disk.free_bytes, seconds)
    return None


def is_worth_reporting(reported: DiskStatus | None, present: DiskStatus | None, age: float) -> bool:
    """Tell whether to replace the status that was reported `age` seconds ago."""
    if reported is None or present is None:
        return reported is not present
    change = abs(present.free_bytes - reported.free_bytes)
    is_outdated = age >= REFRESH_SECONDS and change >= REFRESH_SHARE * present.total_bytes
    return is_outdated or present.state is not reported.state


def name_largest(items: Sequence[DiskItem]) -> str:
    """Name the few largest of some items, with their sizes."""
    largest = sorted(items, key=lambda item: (-item.size, item.name))[:NAMED_MAX]
    return ", ".join(f"{item.name} ({binary_size(item.size)})" for item in largest if item.size)


def describe_status(status: DiskStatus, path: str) -> str:
    """Say what is wrong with the disk of a path, and what takes its space; without a full stop."""
    hours = max(1, round((status.seconds_until_full or 0) / 3600))
    what = {
        DiskState.FILLING: f"will be full in about {hours} h at the recent rate",
        DiskState.LOW: "is nearly full",
        DiskState.FULL: "is so full that builds and uploads are rejected",
    }[status.state]
    left = (
        "it is running out of inodes"
        if status.lacks_inodes
        else f"{binary_size(status.free_bytes)} of {binary_size(status.total_bytes)} are free"
    )
    largest = f"; the largest items are {status.largest}" if status.largest else ""
    return f"the disk of {path} {what}: {left}{largest}"
