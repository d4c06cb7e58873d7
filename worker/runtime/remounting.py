"""Gives running containers the API socket of a new daemon. All functions block.

A bind mount shows one inode. A daemon that starts without a socket from systemd creates a new one,
and so does a restart of the socket unit, for example by a package upgrade. The old inode never
accepts a connection again. So the daemon replaces that mount in each container that has it.

The kernel mounts nothing on top of a deleted file, so the old mount is removed first. If the daemon
is killed in between, the next one finds the bare mount point and mounts the socket there.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import structlog

from proto.errors import reason_of
from worker.files import beneath
from worker.runtime.api import ContainerConfig, ContainerMount
from worker.runtime.directory import ContainerDirectory, ProcessRecord, stored_configs
from worker.runtime.linux import procfs, syscalls
from worker.runtime.namespaces import userns

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_DIRECTORY = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
_READ = os.O_RDONLY | os.O_CLOEXEC


def remount_socket(root: Path, api_socket: Path) -> None:
    """Mount the present socket in the running containers below `root` that have an earlier one.

    A failure is logged, and affects only that container.
    """
    remount_sockets(root, [api_socket])


def remount_sockets(root: Path, sockets: Iterable[Path]) -> None:
    """Do `remount_socket` for several sockets, with one look at the containers."""
    present, boot_id = set(map(os.path.realpath, sockets)), procfs.boot_id()
    for config in stored_configs(root):
        for mount in config.mounts:
            if mount.type != "bind" or mount.subpath:
                continue
            if (real := os.path.realpath(mount.source)) not in present:
                continue
            record = ContainerDirectory(root / config.id, root / config.id).record()
            if record is None or record.boot_id != boot_id:
                continue
            try:
                if _remount(config, record, mount, real):
                    log.info("socket_remounted", container_id=config.id, target=mount.target)
            except OSError as error:
                if procfs.start_time(record.pid) == record.pid_started:
                    log.warning(
                        "socket_not_remounted",
                        container_id=config.id,
                        target=mount.target,
                        error=reason_of(error),
                        remedy="restart the container",
                    )


def _remount(
    config: ContainerConfig, record: ProcessRecord, mount: ContainerMount, source: str
) -> bool:
    with ExitStack() as stack:

        def opened(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        mounts = opened(os.open(f"/proc/{record.pid}/ns/mnt", _READ))
        users = opened(os.open(f"/proc/{record.pid}/ns/user", _READ))
        if procfs.start_time(record.pid) != record.pid_started:
            return False
        clone = opened(syscalls.clone_mount(source))
        if config.user_namespace is not None:
            userns.map_if_possible(clone, users, is_recursive=False)
        if mount.read_only:
            syscalls.make_read_only(clone, is_recursive=False)
        # The thread stays in the container's mount namespace, so it must not be used again.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(_replace, mounts, mount.target, clone).result()


def _replace(namespace: int, target: str, clone: int) -> bool:
    """Put a mount at a path of a container; return False if the path shows that socket already."""
    with ExitStack() as stack:

        def opened(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        descriptors = opened(os.open("/proc/thread-self/fd", _DIRECTORY))
        syscalls.enter_mounts(namespace)
        root = opened(os.open("/", _DIRECTORY))
        place = opened(beneath.open_in_root(root, target, os.O_PATH))
        found = os.fstat(place)
        if os.path.samestat(found, os.fstat(clone)):
            return False
        if stat.S_ISSOCK(found.st_mode):
            syscalls.unmount_opened(descriptors, place)
            place = opened(beneath.open_in_root(root, target, os.O_PATH))
        syscalls.place_mount_on(clone, place)
        # As the runtime's mounts: what the container mounts on it must not reach the node.
        os.fchdir(descriptors)
        syscalls.make_private(str(clone))
        return True
