"""Validates the mounts of a container, and plans the volumes that they need. Pure."""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable, Mapping

import msgspec

from proto.errors import InvalidError
from proto.ids import ContainerID
from proto.objects import Driver, Mount
from proto.parsing.names import clean_target
from proto.text import quoted
from worker.images.api import ImageConfig
from worker.runtime.api import ContainerMount

ANONYMOUS_LABEL = "com.docker.volume.anonymous"
"""The label by which Docker's clients know volumes whose names nobody has chosen."""
# The files of /proc over which a mount is allowed. Some tools use this to show a container its own
# limits.
_PROC_TARGETS = frozenset(
    "/proc/" + name
    for name in (
        "cpuinfo",
        "diskstats",
        "loadavg",
        "meminfo",
        "net/dev",
        "slabinfo",
        "stat",
        "swaps",
        "sys/crypto/fips_enabled",
        "sys/kernel/ns_last_pid",
        "uptime",
    )
)


class VolumeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A volume that a container needs; an anonymous one is removed with the container."""

    name: str
    is_anonymous: bool = False
    driver: str = ""
    options: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    subpath: str = ""
    is_copied_up: bool = True
    origin: str = ""


class PlannedMount(msgspec.Struct, frozen=True, kw_only=True):
    """A mount with expanded templates; `volume` is the volume for its source, if it needs one."""

    mount: Mount
    volume: VolumeRequest | None = None

    def add_origin(self, user: str) -> PlannedMount:
        """Return the mount with the words by which people find its anonymous volume later."""
        if self.volume is None or not self.volume.is_anonymous:
            return self
        volume = msgspec.structs.replace(self.volume, origin=f"{user} at {self.mount.target}")
        return msgspec.structs.replace(self, volume=volume)

    @property
    def shown(self) -> Mount:
        """The mount as clients see it: the source of a volume is its name."""
        if self.volume is None:
            return self.mount
        return msgspec.structs.replace(self.mount, source=self.volume.name)


class VolumePath(msgspec.Struct, frozen=True, kw_only=True):
    """The path of a volume's content, and the path of the directory with its records.

    `is_own` says that the daemon has created it, and no host, plugin or file server.
    """

    path: str
    record: str
    is_own: bool = False


def anonymous_volume_name(container_id: ContainerID, target: str) -> str:
    """Return a volume's name of 64 hex digits, which is always the same for a container's mount."""
    return hashlib.sha256(f"volume {container_id} {target}".encode()).hexdigest()


def with_anonymous_volumes(
    mounts: tuple[Mount, ...], paths: Iterable[str], *, driver: str = ""
) -> tuple[Mount, ...]:
    """Add an anonymous volume of `driver` at each of `paths` that is not the target of a mount."""
    # An image's VOLUME may be written as /data/. An anonymous volume there would hide the
    # container's own at /data, and what the container writes would be deleted with it.
    targets = {clean_target(mount.target) for mount in mounts}
    # One directory may also be named twice, as /data and /data/.
    spellings: dict[str, str] = {}
    for path in paths:
        spellings.setdefault(clean_target(path), path)
    return mounts + tuple(
        Mount(type="volume", target=path, volume_driver=Driver(name=driver))
        for target, path in spellings.items()
        if target not in targets
    )


def planned_of(
    mounts: Iterable[Mount], image: ImageConfig, container_id: ContainerID
) -> tuple[PlannedMount, ...]:
    """Return a container's mounts, and an anonymous volume for each other VOLUME of its image.

    Raises:
        InvalidError: a path is relative, or a target occurs twice.
    """
    planned: dict[str, PlannedMount] = {}
    for mount in with_anonymous_volumes(tuple(mounts), image.volumes):
        one = _planned(mount, container_id)
        target = clean_target(one.mount.target)
        if target in planned:
            raise InvalidError(f"duplicate mount point: {target}")
        planned[target] = one
    return tuple(planned.values())


def _planned(mount: Mount, container_id: ContainerID) -> PlannedMount:
    _check_target(mount)
    match mount.type:
        case "volume":
            request = VolumeRequest(
                name=mount.source or anonymous_volume_name(container_id, mount.target),
                is_anonymous=not mount.source,
                driver=mount.volume_driver.name,
                options=mount.volume_driver.options,
                labels=mount.volume_labels,
                subpath=mount.volume_subpath,
                is_copied_up=not mount.volume_no_copy,
            )
            return PlannedMount(mount=mount, volume=request)
        case "bind" if not mount.source.startswith("/"):
            message = f"invalid mount source, must be an absolute path: {mount.source!r}"
            raise InvalidError(message)
        case "bind" | "tmpfs":
            return PlannedMount(mount=mount)


def _check_target(mount: Mount) -> None:
    """Refuse a target that would hide the container's root or the kernel's files in /proc.

    Source: runc libcontainer/rootfs_linux.go (checkProcMount); an image's VOLUME is no exception.
    """
    if not mount.target.startswith("/"):
        shown = quoted(mount.target)
        raise InvalidError(f"invalid mount target, must be an absolute path: {shown}")
    if "\0" in mount.target:
        # The runtime reads the path only up to there, which may be another target than the whole.
        raise InvalidError(f"invalid mount target {quoted(mount.target)}: it contains a NUL")
    path = clean_target(mount.target)
    if path == "/":
        message = f"invalid mount target {quoted(mount.target)}: it cannot be the root directory"
        raise InvalidError(message)
    if path != "/proc" and not path.startswith("/proc/"):
        return
    is_kernels = path == posixpath.normpath(mount.source) or path in _PROC_TARGETS
    if mount.type != "bind" or not is_kernels:
        raise InvalidError(
            f"invalid mount target {quoted(mount.target)}: it would hide kernel files in /proc; "
            "choose another target"
        )


def container_mount(planned: PlannedMount, volume: VolumePath | None) -> ContainerMount:
    """Return the mount for the runtime, with the path of its volume if it has one."""
    mount = planned.mount
    if planned.volume is not None:
        assert volume is not None
        is_copied = planned.volume.is_copied_up and not planned.volume.subpath
        return ContainerMount(
            type="bind",
            target=mount.target,
            source=volume.path,
            subpath=planned.volume.subpath,
            read_only=mount.read_only,
            fill_record=volume.record if is_copied else "",
        )
    return ContainerMount(
        type="tmpfs" if mount.type == "tmpfs" else "bind",
        target=mount.target,
        source=mount.source,
        read_only=mount.read_only,
        options=mount,
    )
