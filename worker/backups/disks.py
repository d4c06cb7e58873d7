"""Finds the disks that have a path, through partitions, LVM and RAID. All functions block."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from worker.runtime.linux.procfs import is_remote

_MOUNTS, _DEVICES = Path("/proc/self/mountinfo"), Path("/sys/dev/block")


def shares_disk(target: str, data: Iterable[str]) -> bool:
    """Tell whether a directory is on a local disk that also has one of some paths."""
    disks = _list_disks(target)
    return bool(disks) and any(disks & _list_disks(path) for path in data)


def _list_disks(path: str) -> set[str]:
    if is_remote(path):
        return set()
    try:
        number = _format_device(Path(path).stat().st_dev)
    except FileNotFoundError, NotADirectoryError:
        return set()
    # Each subvolume of btrfs and each dataset of ZFS has a number, which is that of no device.
    kind, source = _find_mount(Path(path).resolve())
    if kind == "zfs":
        return {f"zfs:{source.partition('/')[0]}"}
    if source.startswith("/dev/") and Path(source).is_block_device():
        return {number, *list_underlying(_DEVICES / _format_device(Path(source).stat().st_rdev))}
    return {number, *list_underlying(_DEVICES / number)}


def _format_device(device: int) -> str:
    return f"{os.major(device)}:{os.minor(device)}"


def _find_mount(path: Path) -> tuple[str, str]:
    """Return the type and the source of the file system that has a resolved path."""
    mounts = {}
    for line in _MOUNTS.read_text("utf-8", "surrogateescape").splitlines():
        head, _, tail = line.partition(" - ")
        kind, source, *_ = tail.split(" ")
        mounts[Path(head.split(" ")[4].replace("\\040", " "))] = kind, source
    return next((mounts[above] for above in (path, *path.parents) if above in mounts), ("", ""))


def list_underlying(device: Path) -> set[str]:
    """Return the names of the whole disks below a block device's directory in sysfs."""
    if not device.exists():
        return set()
    device = device.resolve()
    if (device / "partition").exists():
        device = device.parent
    lower = [name for below in device.glob("slaves/*") for name in list_underlying(below)]
    return set(lower) or {device.name}
