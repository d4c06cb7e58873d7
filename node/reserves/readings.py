"""Reads the use of memory and PIDs from /proc and from cgroup v2. All functions block.

Source: the kernel's Documentation/admin-guide/cgroup-v2.rst, accounting/psi.rst, and proc(5).
"""

from __future__ import annotations

import errno
from pathlib import Path

from node.reserves.policy import NodeMemory, Pressure

# After the first wrap-around, the kernel assigns no lower PID (RESERVED_PIDS in kernel/pid.c).
_LOWEST_PID = 300


def read_counters(file: Path) -> dict[str, int]:
    """Return the lines of a file that have a name and a number."""
    rows = (line.split() for line in file.read_text(errors="replace").splitlines())
    return {row[0].rstrip(":"): int(row[1]) for row in rows if row[1:] and row[1].isdecimal()}


def read_node_memory(proc: Path, reserved_cache_bytes: int = 0) -> NodeMemory:
    """Read the machine's memory. The kernel counts reserved page cache as available."""
    kib = read_counters(proc / "meminfo")
    return NodeMemory(
        total_bytes=(kib["MemTotal"] + kib["SwapTotal"]) << 10,
        available_bytes=((kib["MemAvailable"] + kib["SwapFree"]) << 10) - reserved_cache_bytes,
        held_bytes=(kib["AnonPages"] + kib["Shmem"] + kib["SwapTotal"] - kib["SwapFree"]) << 10,
    )


def read_held_bytes(cgroup: Path) -> int:
    """Return the memory and swap of a cgroup that the kernel cannot drop."""
    stat, swap = read_counters(cgroup / "memory.stat"), cgroup / "memory.swap.current"
    kinds = ("anon", "shmem", "kernel_stack", "pagetables", "slab_unreclaimable", "sock")
    return sum(stat.get(kind, 0) for kind in kinds) + int(swap.read_text() if swap.exists() else 0)


def read_tmpfs_bytes(cgroup: Path) -> int:
    """Return a cgroup's shared memory, without what is mapped, such as a database's buffers."""
    stat = read_counters(cgroup / "memory.stat")
    return max(stat.get("shmem", 0) - stat.get("file_mapped", 0), 0)


def read_pressure(proc: Path, now: float) -> Pressure | None:
    """Read how long processes have waited for memory; None if the kernel does not measure it."""
    try:
        some = (proc / "pressure/memory").read_text().splitlines()[0]
    except OSError as error:
        if error.errno not in {errno.ENOENT, errno.EOPNOTSUPP}:
            raise
        return None
    microseconds = int(some.rpartition("total=")[2])
    return Pressure(now, microseconds / 1e6, read_counters(proc / "vmstat")["pgsteal_kswapd"])


def read_pids_limit(proc: Path) -> int:
    """Return how many processes and threads the kernel allows."""
    pids, threads = (int((proc / "sys/kernel" / n).read_text()) for n in ("pid_max", "threads-max"))
    return min(pids - _LOWEST_PID, threads)


def count_pids(proc: Path) -> int:
    """Return the number of the machine's processes and threads."""
    return int((proc / "loadavg").read_text().split()[3].partition("/")[2])
