"""The facts about a machine on which the configuration of its containers depends. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from proto.containers import capabilities
from worker.defaults import ContainerDefaults

PIDS_DEFAULT = 4_096


class DeviceFile(msgspec.Struct, frozen=True):
    """A device file to create in a container.

    `kind` is `c` or `b`, and `access` has the letters of `rwm` that are allowed.
    """

    path: str
    kind: str
    major: int
    minor: int
    mode: int
    uid: int
    gid: int
    access: str = "rwm"


def cgroup_namespace_of(mode: str, cgroup_version: str) -> str:
    """Return whether a container's cgroup namespace is `private` or that of the `host`."""
    return mode or ("private" if cgroup_version == "2" else "host")


class HostFacts(msgspec.Struct, frozen=True):
    """The facts about the machine on which a container's configuration depends.

    Attributes:
        cgroup_version: 2 if /sys/fs/cgroup is the unified hierarchy, otherwise 1.
        has_swap_limit: whether the machine can limit the use of swap.
        capabilities: the capabilities that the daemon may give to containers.
        architecture: the machine's architecture by Go's name.
        kernel: the major and minor version of the kernel.
        hostname: the machine's host name, for containers in the host's network.
        init_path: the path of a static init program; "" if there is none.
        throttle_paths: the files with the temperature limits of processors. They are hidden from
            containers, as they tell about the work of others.
        pids_default: the limit of processes for containers without their own; 0 means none.
        files_max: the highest limit of open files that the daemon may set; None means any.
        apparmor_profile: the name of the AppArmor profile; "" if the kernel has no AppArmor.
        devices: the devices of the machine that the container is given.
        defaults: what containers get that do not choose it themselves.
        gpu_hook: the path of NVIDIA's program that gives containers their GPUs; "" without it.
        has_pids_limit: whether the machine can limit the number of processes.
        has_disk_weight: whether the machine can share out its disks by weight.
        disks: the numbers of the disks for which the container has limits, by their paths.
        is_unprivileged: whether the node is itself a container with a user namespace.
        reads_id_mappings: whether the runtime takes the mappings from the user namespace itself.
    """

    cgroup_version: Literal[1, 2]
    has_swap_limit: bool = True
    capabilities: tuple[str, ...] = capabilities.KERNEL
    architecture: str = "amd64"
    kernel: tuple[int, int] = (6, 1)
    hostname: str = "localhost"
    init_path: str = ""
    throttle_paths: tuple[str, ...] = ()
    pids_default: int = PIDS_DEFAULT
    files_max: int | None = None
    apparmor_profile: str = ""
    devices: tuple[DeviceFile, ...] = ()
    defaults: ContainerDefaults = ContainerDefaults()
    gpu_hook: str = ""
    has_pids_limit: bool = True
    has_disk_weight: bool = True
    disks: Mapping[str, tuple[int, int]] = {}
    is_unprivileged: bool = False
    reads_id_mappings: bool = False
