"""Lets a container join the PID or IPC namespace of another one. All functions block.

Whoever joins an IPC namespace has the same /dev/shm. So a container that others may join has it in
its own directory on the node, where they find it:

    <container's directory>/shm
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from proto.errors import ConflictError, RuntimeFailedError
from proto.ids import ContainerID
from worker.runtime.api import ContainerConfig, ContainerMount
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux import procfs, syscalls
from worker.runtime.spec.ocispec import SHM_BYTES

DIRECTORY = "shm"
_TARGET = "/dev/shm"  # noqa: S108 -- in a container
_FLAGS = syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC


def joined_namespaces(config: ContainerConfig, containers: Path) -> Mapping[str, str]:
    """Return the files of the namespaces that a container joins, by their kinds.

    Args:
        config: the container.
        containers: has the directories of all containers.

    Raises:
        ConflictError: another container does not run; the message is Docker's.
    """
    found = {}
    for kind, other in config.joined.items():
        found[kind] = f"/proc/{running_pid(kind, other, containers)}/ns/{kind}"
    return found


def running_pid(kind: str, container_id: ContainerID, containers: Path) -> int:
    """Return the PID of a container whose namespace another one joins.

    It names the container as long as this succeeds: after the end, it may be any other process's.

    Raises:
        ConflictError: the container does not run; the message is Docker's.
    """
    record = ContainerDirectory(containers / container_id, containers).record()
    if record is None or procfs.start_time(record.pid) != record.pid_started:
        raise ConflictError(
            f"cannot join {kind.upper()} namespace of a non running container: {container_id[:12]}"
        )
    return record.pid


def memory_mounts(config: ContainerConfig, directory: Path, owner: int) -> list[ContainerMount]:
    """Return the mount for a /dev/shm that several containers have; none for one of its own.

    Args:
        config: the container.
        directory: its directory.
        owner: its root.

    Raises:
        OSError: the kernel refuses.
    """
    if any(mount.target == _TARGET for mount in config.mounts):
        return []
    place = directory / DIRECTORY
    if "ipc" in config.joined:
        place = directory.parent / config.joined["ipc"] / DIRECTORY
        if not os.path.ismount(place):
            return []
    elif config.is_joinable:
        place.mkdir(exist_ok=True)
        options = f"mode=1777,size={config.shm_bytes or SHM_BYTES},uid={owner},gid={owner}"
        syscalls.mount("shm", str(place), "tmpfs", _FLAGS, options)
    else:
        return []
    return [ContainerMount(type="bind", target=_TARGET, source=str(place))]


def remove(directory: Path) -> None:
    """Unmount the /dev/shm of a container that others may join, if it has one. Idempotent.

    Raises:
        RuntimeFailedError: it cannot be unmounted.
    """
    try:
        syscalls.unmount_all(str(directory / DIRECTORY))
    except OSError as error:
        raise RuntimeFailedError(f"cannot unmount {directory / DIRECTORY}: {error}") from error
