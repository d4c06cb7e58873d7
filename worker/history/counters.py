"""Reads the kernel's counters of the machine and of a container. All of it blocks.

`worker.runtime.usage` reads and parses a dozen files of a container for `docker stats`. This runs
unasked for every task of the node, so it reads five, and takes only the numbers that are kept.

Source: proc(5); the kernel's Documentation/admin-guide: iostats.rst, cgroup-v1 and cgroup-v2.rst.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

from proto.monitoring.history import Capacity
from worker.history.samples import Counters, MachineReading
from worker.runtime.linux import cgroups

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_SECTOR_BYTES = 512
_READ_BYTES = 1 << 14
_BUSY_FIELDS = (1, 2, 3, 6, 7)  # Of /proc/stat: user, nice, system, irq, softirq.
_V1_READ, _V1_WRITTEN = re.compile(rb" Read (\d+)"), re.compile(rb" Write (\d+)")
_V2_READ, _V2_WRITTEN = re.compile(rb" rbytes=(\d+)"), re.compile(rb" wbytes=(\d+)")


def _read(path: str) -> bytes:
    """Return a file's content; nothing if the kernel lacks it, or the container has ended."""
    data = b""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            while piece := os.read(descriptor, _READ_BYTES):
                data += piece
        finally:
            os.close(descriptor)
    except OSError:
        return b""
    return data


def _find_number(data: bytes, name: bytes) -> int:
    """Return the number after a name at the start of a line; 0 if there is no such line."""
    rest = (b"\n" + data).partition(b"\n" + name + b" ")[2]
    return int(rest.split(None, 1)[0]) if rest else 0


def _read_interfaces(path: str) -> Iterator[tuple[str, int, int]]:
    """Yield the name and the received and sent bytes of each interface but the loopback device."""
    for line in _read(path).split(b"\n")[2:-1]:
        name, _, rest = line.partition(b":")
        if name.strip() != b"lo":
            counts = rest.split()
            yield os.fsdecode(name.strip()), int(counts[0]), int(counts[8])


class Kernel:
    """The kernel's files; tests name other directories."""

    def __init__(
        self,
        state_dir: Path,
        cgroup_version: int,
        *,
        proc_dir: Path = Path("/proc"),
        sys_dir: Path = Path("/sys"),
        cgroup_dir: Path = cgroups.MOUNT_POINT,
    ) -> None:
        """Measure the disk that `state_dir` is on."""
        self._state_dir = state_dir
        self._is_v1 = cgroup_version == 1
        self._proc, self._sys, self._cgroups = str(proc_dir), sys_dir, str(cgroup_dir)

    def read_uptime_ticks(self) -> int:
        """Return the time since boot, in the unit of `procfs.start_time`."""
        return int(float(_read(f"{self._proc}/uptime").split()[0]) * _TICKS_PER_SECOND)

    def read_machine(self) -> MachineReading:
        """Read the counters of the whole machine.

        Raises:
            OSError: the state directory is gone, or its disk fails.
        """
        stat, memory = _read(f"{self._proc}/stat"), _read(f"{self._proc}/meminfo")
        if not stat or not memory:
            raise OSError(f"cannot read {self._proc}/stat and {self._proc}/meminfo")
        ticks = stat.partition(b"\n")[0].split()
        memory_bytes = _find_number(memory, b"MemTotal:") * 1024
        disk = os.statvfs(self._state_dir)
        disk_bytes = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
        return MachineReading(
            cpu_microseconds=sum(int(ticks[i]) for i in _BUSY_FIELDS) * 10**6 // _TICKS_PER_SECOND,
            memory_bytes=max(memory_bytes - _find_number(memory, b"MemAvailable:") * 1024, 0),
            disk_bytes=disk_bytes,
            disks=self._read_disks(),
            interfaces=self._read_uplinks(),
            capacity=Capacity(
                cpus=stat.count(b"\ncpu"),
                memory_bytes=memory_bytes,
                disk_bytes=disk_bytes + disk.f_bavail * disk.f_frsize,
            ),
        )

    def _read_disks(self) -> dict[str, tuple[int, int]]:
        """Read whole disks only: partitions, RAID and LVM would count the same bytes again."""
        rows = (os.fsdecode(line).split() for line in _read(f"{self._proc}/diskstats").splitlines())
        return {
            row[2]: (int(row[5]) * _SECTOR_BYTES, int(row[9]) * _SECTOR_BYTES)
            for row in rows
            if (self._sys / "block" / row[2].replace("/", "!") / "device").exists()
        }

    def _read_uplinks(self) -> dict[str, tuple[int, int]]:
        """Read the network cards, or in a machine without any those with a default route.

        Bridges, tunnels and the interfaces of containers would count the same bytes again.
        """
        found = {row[0]: row[1:] for row in _read_interfaces(f"{self._proc}/net/dev")}
        chosen = {name for name in found if os.access(f"{self._sys}/class/net/{name}/device", 0)}
        if not chosen:
            routes = (line.split() for line in _read(f"{self._proc}/net/route").splitlines())
            chosen = {os.fsdecode(route[0]) for route in routes if route[7] == b"00000000"}
        return {name: pair for name, pair in found.items() if name in chosen}

    def read_container(self, cgroup: str, pid: int, *, has_own_network: bool) -> Counters | None:
        """Read the counters of a container; None if it has ended."""
        top = self._cgroups
        if self._is_v1:
            memory = int(_read(f"{top}/memory{cgroup}/memory.usage_in_bytes") or 0)
            cache = _find_number(_read(f"{top}/memory{cgroup}/memory.stat"), b"total_inactive_file")
            io = _read(f"{top}/blkio{cgroup}/blkio.throttle.io_service_bytes_recursive")
            read, written = _V1_READ.findall(io), _V1_WRITTEN.findall(io)
        else:
            memory = int(_read(f"{top}{cgroup}/memory.current") or 0)
            cache = _find_number(_read(f"{top}{cgroup}/memory.stat"), b"inactive_file")
            io = _read(f"{top}{cgroup}/io.stat")
            read, written = _V2_READ.findall(io), _V2_WRITTEN.findall(io)
        links = list(_read_interfaces(f"{self._proc}/{pid}/net/dev")) if has_own_network else []
        # This comes last: while it can be read, the cgroup was there for the others, too.
        cpu = _read(
            f"{top}/cpuacct{cgroup}/cpuacct.usage" if self._is_v1 else f"{top}{cgroup}/cpu.stat"
        )
        if not cpu:
            return None
        return Counters(
            cpu_microseconds=int(cpu) // 1000 if self._is_v1 else _find_number(cpu, b"usage_usec"),
            # As in `docker stats`, the cache that the kernel can drop does not count.
            memory_bytes=max(memory - cache, 0),
            read_bytes=sum(map(int, read)),
            written_bytes=sum(map(int, written)),
            received_bytes=sum(link[1] for link in links),
            sent_bytes=sum(link[2] for link in links),
        )
