"""Raises the limits of the kernel and of this process that a node with many containers reaches.

No limit is ever lowered. Kernel-wide limits are left alone unless the daemon is in the machine's
initial network namespace: in a container or a lab host they are somebody else's to decide.
"""

from __future__ import annotations

import resource
from pathlib import Path

import structlog

from proto.errors import reason_of
from worker.runtime.linux.cgroups import MOUNT_POINT

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SYSCTL = Path("/proc/sys")
KERNEL_LIMITS = {
    # One neighbour table serves all network namespaces. The values are those of dockerd; source:
    # moby, libnetwork/drivers/overlay/ostweaks_linux.go.
    **{
        f"net.{family}.neigh.default.gc_thresh{number}": entries
        for family in ("ipv4", "ipv6")
        for number, entries in ((3, 65_536), (2, 49_152), (1, 8_192))
    },
    # With cgroup v2 each conmon has an instance, and root in all containers shares the limit.
    "fs.inotify.max_user_instances": 8_192,
    "fs.inotify.max_user_watches": 524_288,
}
"""The lowest value of each sysctl that is enough."""
OPEN_FILES = 1_048_576
"""The limit of open files that the daemon asks for; the default of fs.nr_open."""
OPEN_FILES_MIN = 16_384
"""A lower limit of open files is too low for 500 containers and their clients."""
# The kernel has this sysctl in the initial network namespace only (net/core/sysctl_net_core.c).
_ONLY_ON_THE_HOST = "net/core/netdev_max_backlog"


def raise_limits(sysctl: Path = SYSCTL) -> None:
    """Raise the limits that are too low; log those that cannot be raised."""
    _raise_open_files()
    for name, (value, wanted) in low_limits(sysctl).items():
        try:
            (sysctl / name.replace(".", "/")).write_text(str(wanted))
        except OSError as error:
            log.warning(
                "kernel_limit_not_raised",
                name=name,
                reason=reason_of(error),
                remedy=f"add {name} = {wanted} to /etc/sysctl.d/90-swarm.conf",
            )
        else:
            log.info("kernel_limit_raised", name=name, before=value, after=wanted)


def low_limits(sysctl: Path = SYSCTL) -> dict[str, tuple[int, int]]:
    """Return the kernel limits that are too low, each with its value and the one needed."""
    if not (sysctl / _ONLY_ON_THE_HOST).exists():
        return {}
    paths = {name: sysctl / name.replace(".", "/") for name in KERNEL_LIMITS}
    values = {name: int(path.read_text()) for name, path in paths.items() if path.exists()}
    return {
        name: (value, KERNEL_LIMITS[name])
        for name, value in values.items()
        if value < KERNEL_LIMITS[name]
    }


def can_reserve_resources(sysctl: Path = SYSCTL, root: Path = MOUNT_POINT) -> bool:
    """Tell whether the daemon runs on the machine itself, and sees the root of cgroup v2."""
    # Only the real root has no type; that of a container's cgroup namespace has one.
    is_root = (root / "cgroup.controllers").exists() and not (root / "cgroup.type").exists()
    return is_root and (sysctl / _ONLY_ON_THE_HOST).exists()


def _raise_open_files() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= OPEN_FILES:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, max(hard, OPEN_FILES)))
    except OSError, ValueError:
        # Raising the hard limit needs CAP_SYS_RESOURCE, and fs.nr_open may be lower.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        if hard < OPEN_FILES_MIN:
            remedy = f"start swarmd with LimitNOFILE={OPEN_FILES} or ulimit -n {OPEN_FILES}"
            log.warning("open_files_limit_low", limit=hard, remedy=remedy)
