"""Reads what a container uses of its node: processor time, memory, disk and network.

Source: the kernel's Documentation/admin-guide/cgroup-v1 (cpuacct, memory, blkio-controller, pids)
and cgroup-v2; proc(5).
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping

import msgspec

from proto.ids import ContainerID
from worker.runtime.api import InterfaceUsage, ResourceUsage
from worker.runtime.linux import cgroups

_NANOSECONDS = 1_000_000_000
_MICROSECOND = 1_000
_TICK_NANOSECONDS = _NANOSECONDS // os.sysconf("SC_CLK_TCK")
_INTERFACE_FIELDS = 16
_READ_BYTES = 1 << 16


class UsageReader:
    """Reads in one thread for all who ask at the same time.

    Threads that read side by side hand each other the interpreter's lock at every file, which costs
    more than the reading.
    """

    def __init__(
        self, layout: cgroups.Layout, locate: Callable[[ContainerID], tuple[str, int] | None]
    ) -> None:
        """Begin; `locate` returns the cgroup and the PID of a container that runs."""
        self._layout = layout
        self._locate = locate
        self._asked: set[ContainerID] = set()
        self._next: asyncio.Task[dict[ContainerID, ResourceUsage]] | None = None

    async def read(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses, 0 for what is not counted; None if it does not run."""
        self._asked.add(container_id)
        if self._next is None:
            self._next = asyncio.create_task(self._read_asked())
        return (await asyncio.shield(self._next)).get(container_id)

    async def _read_asked(self) -> dict[ContainerID, ResourceUsage]:
        asked, self._asked, self._next = self._asked, set(), None
        return await asyncio.to_thread(self._read_all, sorted(asked))

    def _read_all(self, asked: list[ContainerID]) -> dict[ContainerID, ResourceUsage]:
        found, node_cpu_ns, cpus = {}, _node_cpu_ns(), _cpus()
        for container_id in asked:
            place = self._locate(container_id)
            if place is None:
                continue
            path, is_v1 = place[0].lstrip("/"), self._layout.version == 1
            found[container_id] = msgspec.structs.replace(
                _read_v1(path) if is_v1 else _read_v2(f"{cgroups.MOUNT_POINT}/{path}"),
                node_cpu_ns=node_cpu_ns,
                cpus=cpus,
                interfaces=tuple(_interfaces(place[1])),
            )
        return found


def _read_v1(path: str) -> ResourceUsage:
    top = cgroups.MOUNT_POINT
    cpu, memory = f"{top}/cpuacct/{path}", f"{top}/memory/{path}"
    ticks = _fields(f"{cpu}/cpuacct.stat")
    io = _fields_of_devices(f"{top}/blkio/{path}/blkio.throttle.io_service_bytes_recursive")
    throttled = _fields(f"{top}/cpu/{path}/cpu.stat")
    return ResourceUsage(
        cpu_ns=_number(f"{cpu}/cpuacct.usage"),
        cpu_user_ns=ticks.get("user", 0) * _TICK_NANOSECONDS,
        cpu_system_ns=ticks.get("system", 0) * _TICK_NANOSECONDS,
        periods=throttled.get("nr_periods", 0),
        throttled_periods=throttled.get("nr_throttled", 0),
        throttled_ns=throttled.get("throttled_time", 0),
        memory_bytes=_number(f"{memory}/memory.usage_in_bytes"),
        memory_peak_bytes=_number(f"{memory}/memory.max_usage_in_bytes"),
        memory_limit_bytes=_number(f"{memory}/memory.limit_in_bytes"),
        memory_details=_fields(f"{memory}/memory.stat"),
        processes=_number(f"{top}/pids/{path}/pids.current"),
        processes_max=_number(f"{top}/pids/{path}/pids.max"),
        read_bytes=io.get("Read", 0),
        written_bytes=io.get("Write", 0),
    )


def _read_v2(directory: str) -> ResourceUsage:
    cpu = _fields(f"{directory}/cpu.stat")
    io: dict[str, int] = {}
    for line in _lines(f"{directory}/io.stat"):
        for part in line.split()[1:]:
            name, _, value = part.partition("=")
            io[name] = io.get(name, 0) + int(value)
    return ResourceUsage(
        cpu_ns=cpu.get("usage_usec", 0) * _MICROSECOND,
        cpu_user_ns=cpu.get("user_usec", 0) * _MICROSECOND,
        cpu_system_ns=cpu.get("system_usec", 0) * _MICROSECOND,
        periods=cpu.get("nr_periods", 0),
        throttled_periods=cpu.get("nr_throttled", 0),
        throttled_ns=cpu.get("throttled_usec", 0) * _MICROSECOND,
        memory_bytes=_number(f"{directory}/memory.current"),
        memory_peak_bytes=_number(f"{directory}/memory.peak"),
        memory_limit_bytes=_number(f"{directory}/memory.max"),
        memory_details=_fields(f"{directory}/memory.stat"),
        processes=_number(f"{directory}/pids.current"),
        processes_max=_number(f"{directory}/pids.max"),
        read_bytes=io.get("rbytes", 0),
        written_bytes=io.get("wbytes", 0),
    )


def _lines(path: str, *, is_table: bool = False) -> list[str]:
    """Return a file's lines; empty if the machine has no such file, or the container has ended.

    `docker stats` reads a dozen files of each container every second. `Path.read_text` takes twice
    as long. The kernel gives a file whole, unless it `is_table`, which it gives page by page.
    """
    pieces = []
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            while piece := os.read(descriptor, _READ_BYTES):
                pieces.append(piece)
                if not is_table and len(piece) < _READ_BYTES:
                    break
        finally:
            os.close(descriptor)
    except OSError:
        return []
    # A container may give its interfaces names of any bytes but white space.
    return b"".join(pieces).decode(errors="replace").split("\n")[:-1]


def _number(path: str) -> int:
    """Return the number in a file; 0 if there is none, or no limit (`max`)."""
    lines = _lines(path)
    return int(lines[0]) if lines and lines[0].isdecimal() else 0


def _fields(path: str) -> dict[str, int]:
    pairs = (line.split() for line in _lines(path))
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2}  # noqa: PLR2004 -- a pair


def _fields_of_devices(path: str) -> Mapping[str, int]:
    """Add up the numbers of all devices: `8:0 Read 4096`."""
    sums: dict[str, int] = {}
    for line in _lines(path):
        words = line.split()
        if len(words) == 3:  # noqa: PLR2004 -- device, name, number
            sums[words[1]] = sums.get(words[1], 0) + int(words[2])
    return sums


def _node_cpu_ns() -> int:
    """Return the processor time of the whole machine, idle time included."""
    words = _lines("/proc/stat")[0].split()
    return sum(map(int, words[1:9])) * _TICK_NANOSECONDS


def _cpus() -> int:
    return os.cpu_count() or 1


def _interfaces(pid: int) -> Iterator[InterfaceUsage]:
    """Read the counters of a process's network interfaces, but the loopback device."""
    for line in _lines(f"/proc/{pid}/net/dev", is_table=True)[2:]:
        name, _, rest = line.partition(":")
        counts = [int(word) for word in rest.split()]
        if name.strip() != "lo" and len(counts) == _INTERFACE_FIELDS:
            yield InterfaceUsage(
                name=name.strip(),
                received_bytes=counts[0],
                received_packets=counts[1],
                receive_errors=counts[2],
                receive_drops=counts[3],
                sent_bytes=counts[8],
                sent_packets=counts[9],
                send_errors=counts[10],
                send_drops=counts[11],
            )
