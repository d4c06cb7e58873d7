"""Turns two readings of the kernel's counters into a sample of what was used between them. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from proto.monitoring.history import Capacity, MeanUsage

_KIB = 1024


class Counters(msgspec.Struct, frozen=True, gc=False):
    """What a task uses now (memory), and has used since its start (all others)."""

    cpu_microseconds: int = 0
    memory_bytes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


class MachineReading(NamedTuple):
    """The machine's counters. Disks and interfaces come and go, so each has its own pair."""

    cpu_microseconds: int
    memory_bytes: int
    disk_bytes: int
    disks: Mapping[str, tuple[int, int]]
    interfaces: Mapping[str, tuple[int, int]]
    capacity: Capacity


class Totals(NamedTuple):
    """The use over some time, in a form that can be added up; only the peak is not a sum."""

    cpu_microseconds: int = 0
    memory_kib_seconds: int = 0
    peak_memory_kib: int = 0
    disk_kib_seconds: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


class Sample(NamedTuple):
    """The use in the `seconds` before the time `end`.

    `services` has the name and the use of each service by its ID; None if they are not known.
    `requests` has those of each route through this node's proxy, and how many of them failed.
    """

    end: float
    seconds: float
    node: Totals
    services: Mapping[str, tuple[str, Totals]] | None = None
    requests: Mapping[str, tuple[int, int]] = {}

    def start_of_step(self, step_seconds: int) -> int:
        """Return the beginning of the step that the sample counts for."""
        middle = self.end - min(self.seconds, step_seconds) / 2
        return int(middle // step_seconds) * step_seconds


def subtract_machine(before: MachineReading, now: MachineReading, seconds: float) -> Totals:
    """Return what the machine has used between two readings."""
    return Totals(
        max(now.cpu_microseconds - before.cpu_microseconds, 0),
        round(now.memory_bytes / _KIB * seconds),
        now.memory_bytes // _KIB,
        round(now.disk_bytes / _KIB * seconds),
        *_subtract_devices(before.disks, now.disks),
        *_subtract_devices(before.interfaces, now.interfaces),
    )


def _subtract_devices(
    before: Mapping[str, tuple[int, int]], now: Mapping[str, tuple[int, int]]
) -> tuple[int, int]:
    both = [(before[name], pair) for name, pair in now.items() if name in before]
    return (
        sum(max(new[0] - old[0], 0) for old, new in both),
        sum(max(new[1] - old[1], 0) for old, new in both),
    )


def subtract_requests(
    before: Mapping[str, tuple[int, int]], now: Mapping[str, tuple[int, int]]
) -> dict[str, tuple[int, int]]:
    """Return the requests and errors between two readings. A proxy's counts may begin again."""
    found = {}
    for route, (requests, errors) in now.items():
        old = before.get(route, (0, 0))
        old = old if old[0] <= requests and old[1] <= errors else (0, 0)
        if requests > old[0]:
            found[route] = requests - old[0], errors - old[1]
    return found


def add_task(totals: Totals, before: Counters, now: Counters, seconds: float) -> Totals:
    """Add what a task has used between two readings to the totals of its service."""
    return Totals(
        totals.cpu_microseconds + max(now.cpu_microseconds - before.cpu_microseconds, 0),
        totals.memory_kib_seconds + round(now.memory_bytes / _KIB * seconds),
        totals.peak_memory_kib + now.memory_bytes // _KIB,
        0,
        totals.read_bytes + max(now.read_bytes - before.read_bytes, 0),
        totals.written_bytes + max(now.written_bytes - before.written_bytes, 0),
        totals.received_bytes + max(now.received_bytes - before.received_bytes, 0),
        totals.sent_bytes + max(now.sent_bytes - before.sent_bytes, 0),
    )


def average(totals: Totals, seconds: float) -> MeanUsage:
    """Return the mean use over the time in which the totals were measured."""
    assert seconds > 0
    return MeanUsage(
        cpus=round(totals.cpu_microseconds / 1e6 / seconds, 5),
        memory_bytes=round(totals.memory_kib_seconds / seconds) * _KIB,
        peak_memory_bytes=totals.peak_memory_kib * _KIB,
        disk_bytes=round(totals.disk_kib_seconds / seconds) * _KIB,
        read_rate=round(totals.read_bytes / seconds),
        write_rate=round(totals.written_bytes / seconds),
        receive_rate=round(totals.received_bytes / seconds),
        send_rate=round(totals.sent_bytes / seconds),
    )
