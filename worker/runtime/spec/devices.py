"""Finds the device files of the machine that a container gets. This reads the machine.

Source: runc libcontainer/devices (HostDevices, DeviceFromPath); runtime-spec `config-linux.md`.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from proto.errors import RuntimeFailedError, SettingsRefusedError
from worker.runtime.api import ContainerConfig, ContainerLimits, DeviceMapping
from worker.runtime.spec.hostfacts import DeviceFile

_DEVICES = Path("/dev")
# A container has its own ones of these, or none.
_OWN = frozenset({".lxc", ".lxd-mounts", ".udev", "console", "fd", "mqueue", "pts", "shm"})


def devices_of(config: ContainerConfig) -> tuple[DeviceFile, ...]:
    """Return the device files for a container, besides those that all containers have.

    Raises:
        RuntimeFailedError: a device does not exist; the message is Docker's.
    """
    found = {one.path: one for one in _all()} if config.is_privileged else {}
    for mapping in config.devices:
        for one in _mapped(mapping):
            found[one.path] = one
    return tuple(found.values())


def disk_numbers(limits: ContainerLimits) -> Mapping[str, tuple[int, int]]:
    """Return the major and minor numbers of the disks that have limits, by their paths.

    Raises:
        RuntimeFailedError: one is no disk of the node.
    """
    disks = limits.disks
    lists = disks.weights, disks.read_bps, disks.write_bps, disks.read_iops, disks.write_iops
    found = {}
    for path in {path for one in lists for path, _ in one}:
        device = _read(os.path.realpath(path), path, "rwm")
        if device is None or device.kind != "b":
            reason = "not a block device" if Path(path).exists() else "no such file or directory"
            raise SettingsRefusedError(f'cannot limit the throughput of "{path}": {reason}')
        found[path] = device.major, device.minor
    return found


def _all() -> Iterator[DeviceFile]:
    for directory, names, files in os.walk(_DEVICES):
        if directory == str(_DEVICES):
            names[:] = [name for name in names if name not in _OWN]
        for name in files:
            path = os.path.join(directory, name)  # noqa: PTH118 -- thousands of them
            one = None if name in _OWN else _read(path, path, "rwm")
            if one is not None:
                yield one


def _mapped(mapping: DeviceMapping) -> Iterator[DeviceFile]:
    source, target = Path(mapping.source), Path(mapping.target or mapping.source)
    # Elsewhere are no devices, but perhaps millions of files.
    if source.is_dir() and source.resolve().is_relative_to(_DEVICES):
        for path in sorted(source.rglob("*")):
            one = _read(str(path), str(target / path.relative_to(source)), mapping.access)
            if one is not None:
                yield one
        return
    one = _read(str(source.resolve()), str(target), mapping.access)
    if one is None:
        reason = "not a device node" if source.exists() else "no such file or directory"
        raise RuntimeFailedError(
            "error gathering device information while adding custom device "
            f'"{mapping.source}": {reason}'
        )
    yield one


def _read(source: str, target: str, access: str) -> DeviceFile | None:
    """Describe a device file; None if there is none at this path."""
    try:
        status = os.lstat(source)
    except OSError:
        return None
    if stat.S_ISCHR(status.st_mode):
        kind = "c"
    elif stat.S_ISBLK(status.st_mode):
        kind = "b"
    else:
        return None
    return DeviceFile(
        path=target,
        kind=kind,
        major=os.major(status.st_rdev),
        minor=os.minor(status.st_rdev),
        mode=stat.S_IMODE(status.st_mode),
        uid=status.st_uid,
        gid=status.st_gid,
        access=access,
    )
