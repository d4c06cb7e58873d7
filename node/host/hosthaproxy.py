"""Tells whether the distribution's `haproxy.service` runs although it serves nothing.

Debian starts that service when Swarm's package installs HAProxy. Swarm runs a process of its own.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from worker.runtime.linux import cgroups

SERVICE_CGROUP = "/system.slice/haproxy.service"
_TABLES = ("tcp", "tcp6", "udp", "udp6")
# Source: proc_net(5).
_INODE_COLUMN = 9


def is_haproxy_idle(layout: cgroups.Layout, proc: Path = Path("/proc")) -> bool:
    """Tell whether the service has processes, and none of them has a TCP or UDP socket."""
    directories = cgroups.directories(layout, SERVICE_CGROUP)
    pids = {pid for directory in directories for pid in cgroups.processes(directory)}
    try:
        return bool(pids) and not any(_has_ip_socket(proc / str(pid)) for pid in pids)
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return False  # A process has ended or is hidden, so it is not known.


def _has_ip_socket(process: Path) -> bool:
    targets = set()
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # It was closed meanwhile.
            targets.add(str(descriptor.readlink()))
    tables = (table for name in _TABLES if (table := process / "net" / name).exists())
    return any(
        f"socket:[{row.split()[_INODE_COLUMN]}]" in targets
        for table in tables
        for row in table.read_text().splitlines()[1:]
    )
