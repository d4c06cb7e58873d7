"""Mounts the volumes that are no directories of the node, while containers use them.

These are file systems, such as NFS, and the volumes of plugins. A file stands for each container
that needs such a volume, and is written first, so that a daemon that was killed in between leaves
nothing that the end of the container does not undo:

    <state>/mounted/<container's ID>/<volume's name>

All functions block, and several daemons' threads may call them at once: a volume is locked by its
directory. Plugins count the users of their volumes themselves.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import structlog

from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import ContainerID
from proto.system.paths import is_directory
from proto.text import quoted
from proto.world import external
from resolver.routes import is_ipv6_only
from worker.runtime.linux import syscalls
from worker.volume.options import VolumeFilesystem, filesystem_of
from worker.volume.plugins import VolumePlugin
from worker.volume.record import Volume

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_HINTS = {
    errno.ENODEV: (
        "; the kernel does not support this filesystem type, so load its module (modprobe)"
    ),
    errno.EINVAL: "; check the volume's options",
    errno.EPERM: "; if this node is an LXC container, mount it on the host and bind it instead",
}


class VolumeMounts:
    """The volumes that are mounted for containers, with their users."""

    def __init__(self, state_dir: Path) -> None:
        """Use `<state_dir>/mounted`, which is created when it is needed."""
        self._users = state_dir / "mounted"

    def acquire(self, volume: Volume, directory: Path, user: ContainerID) -> str:
        """Mount a volume for a container, and return its path; idempotent.

        Args:
            volume: the volume.
            directory: has its record, and is what is locked.
            user: the container.

        Raises:
            SwarmError: the plugin or the kernel refuses.
        """
        with _locked(directory):
            mark = self._users / user / volume.name
            try:
                mark.parent.mkdir(parents=True, exist_ok=True)
                mark.touch()
            except OSError as error:
                raise RuntimeFailedError(
                    f"cannot mount volume {volume.name}: {error.strerror}: {mark}"
                ) from error
            try:
                if not volume.is_local:
                    plugin = VolumePlugin(volume.driver)
                    # It may have been removed at another node.
                    plugin.create(volume.name, volume.options)
                    return plugin.mount(volume.name, user)
                wanted = filesystem_of(volume.name, volume.options)
                if wanted is not None and not os.path.ismount(volume.mountpoint):
                    _mount(wanted, volume)
            except SwarmError:
                self._forget(user, volume.name)
                raise
            return volume.mountpoint

    def release(self, user: ContainerID, find: Callable[[str], Volume], root: Path) -> None:
        """Give back all volumes of a container. Failures are only logged: it has ended.

        Args:
            user: the container.
            find: returns a volume by its name, or raises a `SwarmError`.
            root: has the volumes' directories.
        """
        for mark in sorted((self._users / user).glob("*")):
            try:
                volume = find(mark.name)
                # The mark goes before another user looks, or each would leave it to the other.
                with _locked(root / volume.name):
                    try:
                        self._give_back(volume, user)
                    finally:
                        self._forget(user, mark.name)
            except (OSError, SwarmError) as error:
                log.warning("volume_not_unmounted", volume=mark.name, error=reason_of(error))
                self._forget(user, mark.name)

    def has_any(self, user: ContainerID) -> bool:
        """Tell whether `release` has something to do."""
        return is_directory(self._users / user)

    def is_used(self, volume: Volume) -> bool:
        """Tell whether a volume is mounted for a container."""
        return any(self._users.glob(f"*/{volume.name}"))

    def unmount(self, volume: Volume) -> None:
        """Unmount the file system of a volume that is to be removed."""
        if volume.is_local:
            syscalls.unmount_all(volume.mountpoint)

    def _give_back(self, volume: Volume, user: ContainerID) -> None:
        if not volume.is_local:
            VolumePlugin(volume.driver).unmount(volume.name, user)
        elif list(self._users.glob(f"*/{volume.name}")) == [self._users / user / volume.name]:
            syscalls.unmount_all(volume.mountpoint)

    def _forget(self, user: ContainerID, name: str) -> None:
        (self._users / user / name).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # It has other volumes.
            (self._users / user).rmdir()


@contextlib.contextmanager
def _locked(directory: Path) -> Iterator[None]:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot open volume {directory.name}: {error.strerror}"
        ) from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@external
def _mount(wanted: VolumeFilesystem, volume: Volume) -> None:
    data = list(wanted.data)
    try:
        if wanted.server:
            # The kernel does not look up names.
            found = socket.getaddrinfo(wanted.server, None, type=socket.SOCK_STREAM)
            # IPv4 is preferred, as by Docker, if the node has it.
            family = socket.AF_INET6 if is_ipv6_only() else socket.AF_INET
            best = min(found, key=lambda one: one[0] != family)
            data.append(f"addr={best[4][0]}")
        syscalls.mount(wanted.device, volume.mountpoint, wanted.kind, wanted.flags, ",".join(data))
    except (socket.gaierror, UnicodeError) as error:
        raise RuntimeFailedError(
            f"error while mounting volume '{volume.name}': cannot resolve the server "
            f"{quoted(wanted.server)}; correct addr or device in the volume's options"
        ) from error
    except OSError as error:
        raise RuntimeFailedError(
            f"error while mounting volume '{volume.name}': failed to mount local volume: mount "
            f"{wanted.device} ({wanted.kind}): {error.strerror}" + _HINTS.get(error.errno or 0, "")
        ) from error
