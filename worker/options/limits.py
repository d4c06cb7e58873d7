"""Converts the resource limits of a container for the runtime. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.objects import DeviceRate, HostSettings
from worker.runtime.api import ContainerLimits, DeviceLimits, DiskLimits


def cgroup_limits(host: HostSettings, *, is_swap_explicit: bool = False) -> ContainerLimits:
    """Return the limits of a container's cgroup.

    Without a swap limit, a container may use as much swap as memory. Source: Docker's
    `--memory-swap`.

    Args:
        host: the container's options.
        is_swap_explicit: whether a `memory_swap` of 0 is a value. Otherwise it means "not set".
    """
    swap = host.memory_swap if is_swap_explicit else host.memory_swap or 2 * host.memory or None
    return ContainerLimits(
        nano_cpus=host.nano_cpus,
        memory_bytes=host.memory,
        memory_reservation_bytes=host.memory_reservation,
        swap_bytes=swap,
        memory_swappiness=None if host.memory_swappiness == -1 else host.memory_swappiness,
        survives_full_memory=bool(host.oom_kill_disable),
        pids=host.pids_limit or 0,
        cpu_shares=host.cpu_shares,
        cpu_period=host.cpu_period,
        cpu_quota=host.cpu_quota,
        cpus=host.cpus,
        memory_nodes=host.memory_nodes,
        disks=DiskLimits(
            weight=host.blkio_weight,
            weights=tuple((one.path, one.weight) for one in host.blkio_weight_device),
            read_bps=_rates(host.blkio_device_read_bps),
            write_bps=_rates(host.blkio_device_write_bps),
            read_iops=_rates(host.read_iops),
            write_iops=_rates(host.write_iops),
        ),
    )


def _rates(found: Iterable[DeviceRate]) -> DeviceLimits:
    return tuple((one.path, one.rate) for one in found)
