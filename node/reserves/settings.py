"""Writes the weights and reserves of a node to cgroup v2. All functions block.

A value that an operator has set is never replaced. An extended attribute of the cgroup records the
values that a daemon wrote, so the next daemon can tell them apart.
"""

from __future__ import annotations

import os
from pathlib import Path

from node.reserves import policy, readings
from worker.runtime.linux import daemon_cgroup

_CONTROLLERS = ("cpu", "io", "memory", "pids")
_DEFAULTS = {
    "cpu.weight": "100",
    "io.weight": "default 100",
    "io.bfq.weight": "default 100",
    "memory.min": "0",
    "pids.max": "max",
}


def create_cgroups(root: Path, own: Path) -> Path:
    """Create the node's cgroups; return that of the daemon, which is in `own` now.

    Raises:
        OSError: the kernel refuses.
    """
    offered = (root / "cgroup.controllers").read_text().split()
    for name in (daemon_cgroup.SERVERS_CGROUP, daemon_cgroup.TOOLS_CGROUP):
        (root / name).mkdir(exist_ok=True)
    # systemd could not stop a process that has left its service.
    if not any(part.endswith(".service") for part in own.parts):
        own = root / daemon_cgroup.DAEMON_CGROUP
        own.mkdir(exist_ok=True)
        (own / "cgroup.procs").write_text(str(os.getpid()))
    enabled = " ".join(f"+{name}" for name in _CONTROLLERS if name in offered)
    (root / "cgroup.subtree_control").write_text(enabled)
    return own


def protect_cgroup(cgroup: Path, cache_bytes: int, machine_bytes: int) -> int:
    """Give a cgroup its weights and its memory reserve; return the page cache that this keeps.

    Raises:
        OSError: the kernel refuses.
    """
    _write_setting(cgroup / "cpu.weight", str(policy.WEIGHT))
    for name in ("io.weight", "io.bfq.weight"):
        _write_setting(cgroup / name, f"default {policy.WEIGHT}")
    if not (cgroup / "memory.min").exists():
        return 0
    held = readings.read_held_bytes(cgroup)
    reserve = policy.compute_memory_reserve(held, cache_bytes, machine_bytes)
    _write_setting(cgroup / "memory.min", str(reserve))
    return max(min(reserve, int((cgroup / "memory.current").read_text())) - held, 0)


def reserve_pids(parent: Path, proc: Path) -> None:
    """Let `fork` fail in the containers' parent cgroup shortly before it would fail everywhere.

    Raises:
        OSError: the kernel refuses.
    """
    if (parent / "pids.max").exists():
        host_pids = max(readings.count_pids(proc) - int((parent / "pids.current").read_text()), 0)
        limit = policy.compute_pids_limit(readings.read_pids_limit(proc), host_pids)
        _write_setting(parent / "pids.max", str(limit))


def _write_setting(file: Path, value: str) -> None:
    if not file.exists():
        return
    current = file.read_text().partition("\n")[0]
    cgroup, attribute = file.parent, f"user.swarm.{file.name}"
    own = os.getxattr(cgroup, attribute).decode() if attribute in os.listxattr(cgroup) else ""
    if current != value and current in {_DEFAULTS[file.name], *own.split(",")}:
        # Both are recorded, since the daemon may be killed between these two writes.
        os.setxattr(cgroup, attribute, f"{current},{value}".encode())
        file.write_text(value)
