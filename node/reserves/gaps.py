"""Finds what is not protected on this node, for `swarm doctor`. All functions block."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from node.host.limits import can_reserve_resources
from node.reserves import readings
from node.settings.config import DaemonConfig
from proto.monitoring.checks import Check
from worker.runtime.linux import cgroups, daemon_cgroup

_USE_LIMITS = "give services --limit-cpu, --limit-memory and --limit-pids"


def find_gaps(config: DaemonConfig) -> Iterator[Check]:
    """Yield a finding for each protection that is not in effect."""
    if not can_reserve_resources():
        reason, remedy = (
            ("uses cgroup v1", "Boot with cgroup v2")
            if cgroups.detect().version == 1
            else ("runs in a container or a lab", "Run swarmd on the host")
        )
        what = f"No CPU, memory, disk bandwidth or PIDs are reserved for Swarm: this node {reason}."
        yield Check("cgroups", "advice", what, f"{remedy}, or {_USE_LIMITS}.")
        return
    root = cgroups.MOUNT_POINT
    yield from check_cgroups(root, daemon_cgroup.find_own_cgroup(), config.cgroup_parent)
    device = config.state_dir.stat().st_dev
    yield from check_disk(root, Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}"))
    if readings.read_pressure(Path("/proc"), 0.0) is None:
        what = "The kernel does not report memory pressure, so Swarm cannot end thrashing."
        yield Check("cgroups", "advice", what, "Boot with psi=1.")


def check_cgroups(root: Path, own: Path, cgroup_parent: str) -> Iterator[Check]:
    """Check the reserves of a daemon whose cgroup is `own`."""
    see_log = "Look for node_not_protected in the daemon's log."
    protected = {"the proxy and the DNS server": root / daemon_cgroup.SERVERS_CGROUP}
    if own.parent == root:
        protected["swarmd"] = own
    else:
        what = f"No CPU, memory or disk bandwidth is reserved for swarmd in the cgroup {own}."
        yield Check("cgroups", "advice", what, "Set Slice=-.slice in its unit, and restart it.")
    for name, cgroup in protected.items():
        if _read_optional(cgroup / "memory.min") in {"", "0"}:
            yield Check("cgroups", "advice", f"No memory is reserved for {name}.", see_log)
    parent = root / cgroup_parent.lstrip("/")
    what = "Containers can use all of this node's PIDs."
    if own.is_relative_to(parent):
        yield Check("cgroups", "advice", what, "Use a --cgroup-parent that swarmd is not in.")
    elif _read_optional(parent / "pids.max") == "max":
        yield Check("cgroups", "advice", what, see_log)


def check_disk(root: Path, device: Path) -> Iterator[Check]:
    """Check that the disks under a block device in /sys honour weights: by BFQ, or by iocost."""
    device = device.resolve()
    if (device / "partition").exists():
        device = device.parent
    if lower := sorted(device.glob("slaves/*")):
        for disk in lower:
            yield from check_disk(root, disk)
        return
    scheduler = _read_optional(device / "queue/scheduler")
    enabled = f"{_read_optional(device / 'dev')} enable=1"
    costs = _read_optional(root / "io.cost.qos").splitlines()
    if scheduler and "[bfq]" not in scheduler and not any(c.startswith(enabled) for c in costs):
        yield Check(
            "cgroups",
            "advice",
            f"The I/O scheduler of {device.name} ignores weights, so tasks can delay swarmd's I/O.",
            f"If tasks saturate this disk, write bfq to /sys/block/{device.name}/queue/scheduler.",
        )


def _read_optional(file: Path) -> str:
    return file.read_text().strip() if file.exists() else ""
