"""Measures the machine and its tasks. It remembers only the last reading of each; it blocks."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from proto.clock import Clock
from proto.ids import ContainerID, TaskID, container_id_of
from proto.monitoring.history import DeploymentMark, NodeStats, describe_deployment
from proto.objects.memory import MemoryUse, summarize_memory
from proto.sessions.assignments import Assignment
from worker.history.counters import Kernel
from worker.history.samples import (
    Counters,
    MachineReading,
    Sample,
    Totals,
    add_task,
    average,
    subtract_machine,
)
from worker.runtime.linux import procfs

PRESENT_SECONDS_MIN = 2.0
"""The present use is the mean over at least this time, unless the daemon has just started."""

Tasks = Iterable[tuple[Assignment, int]]
"""The node's tasks, each with the PID of its container; 0 if that does not run."""


class _Reading(NamedTuple):
    monotonic: float
    machine: MachineReading


class Sampler:
    """Takes samples. The monotonic clock gives their lengths, and the wall clock their ends."""

    def __init__(
        self, kernel: Kernel, cgroup_of: Callable[[ContainerID], str], clock: Clock
    ) -> None:
        """Begin without a reading."""
        self._kernel = kernel
        self._cgroup_of = cgroup_of
        self._clock = clock
        self._last: _Reading | None = None
        self._uptime_ticks = 0
        self._tasks: dict[TaskID, Counters | None] = {}
        self._recent: list[_Reading] = []

    @property
    def age_seconds(self) -> float:
        """The time since the last sample."""
        return self._clock.monotonic() - self._last.monotonic if self._last else float("inf")

    def _read_machine(self) -> _Reading:
        reading = _Reading(self._clock.monotonic(), self._kernel.read_machine())
        if not self._recent or reading.monotonic - self._recent[-1].monotonic > PRESENT_SECONDS_MIN:
            self._recent = [*self._recent[-1:], reading]
        return reading

    def measure_present(self) -> NodeStats:
        """Return what the machine uses now; rates are the means since a recent reading.

        Raises:
            OSError: the machine's counters cannot be read.
        """
        now = self._read_machine()
        before = self._recent[0]
        seconds = (now.monotonic - before.monotonic) or 1.0
        totals = subtract_machine(before.machine, now.machine, seconds)
        return NodeStats(usage=average(totals, seconds), capacity=now.machine.capacity)

    def measure_memory(self, tasks: Tasks) -> tuple[MemoryUse, int]:
        """Return the present use of the machine's memory, and its size in bytes.

        Raises:
            OSError: the machine's counters cannot be read.
        """
        machine = self._kernel.read_machine()
        sizes = (
            (assignment.task.service_id, counters.memory_bytes)
            for assignment, pid in tasks
            if pid and (counters := self._read_task(assignment, pid))
        )
        return summarize_memory(machine.memory_bytes, sizes), machine.capacity.memory_bytes

    def take_sample(self, tasks: Tasks) -> tuple[Sample | None, list[DeploymentMark]]:
        """Return the use since the last call, if there was one, and the versions of new tasks.

        Raises:
            OSError: the machine's counters cannot be read.
        """
        end, uptime_ticks = self._clock.wall(), self._kernel.read_uptime_ticks()
        last, now = self._last, self._read_machine()
        seconds = now.monotonic - last.monotonic if last else 0.0
        services: dict[str, tuple[str, Totals]] = {}
        deployments, known, self._tasks = [], self._tasks, {}
        for assignment, pid in tasks:
            task, spec = assignment.task, assignment.spec
            if task.id not in known:
                deployments.append(
                    describe_deployment(task.service_id, task.spec_version, spec, task.created_at)
                )
            before = known.pop(task.id, None)
            counters = self._tasks[task.id] = self._read_task(assignment, pid) if pid else None
            if counters is None:
                continue
            if before is None:
                # What an adopted task has used before the last reading is not part of this sample.
                is_new = (procfs.start_time(pid) or -1) >= self._uptime_ticks
                before = Counters() if is_new else counters
            _, totals = services.get(task.service_id) or ("", Totals())
            services[task.service_id] = spec.name, add_task(totals, before, counters, seconds)
        self._last, self._uptime_ticks = now, uptime_ticks
        if last is None or seconds <= 0:
            return None, deployments
        node = subtract_machine(last.machine, now.machine, seconds)
        return Sample(end, seconds, node, services), deployments

    def _read_task(self, assignment: Assignment, pid: int) -> Counters | None:
        is_on_host = any(network.target == "host" for network in assignment.spec.task.networks)
        cgroup = self._cgroup_of(container_id_of(assignment.task.id))
        return self._kernel.read_container(cgroup, pid, has_own_network=not is_on_host)
