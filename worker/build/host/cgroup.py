"""Creates the cgroups that limit builds, in versions 1 and 2. All functions block.

    <parent>/build            memory, CPU time, and a low weight for CPUs and disks
    <parent>/build/builder    the builder process, with git and decompressors
    <parent>/build/steps      the number of processes; each step has a cgroup in it

The limit of processes is on `steps` alone, so that a fork bomb leaves the builder its threads.

Source: the kernel's Documentation/admin-guide/cgroup-v2.rst and cgroup-v1/.
"""

from __future__ import annotations

import os
from pathlib import Path

import structlog

from proto.errors import reason_of
from proto.system.nesting import read_memory_bytes
from worker.build.settings import BuilderSettings
from worker.runtime.linux import cgroups

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

WEIGHT_PERCENT = 10
"""The weight of all builds together, as a share of that of one container."""
_PERIOD_MICROSECONDS = 100_000
_QUOTA_MICROSECONDS_MIN = 1_000
_CONTROLLERS = ("cpu", "memory", "pids", "io", "blkio")


def limit_files(version: int, memory_bytes: int, nano_cpus: int) -> dict[str, str]:
    """Return the values for the files of the builds' cgroup, in the order of writing."""
    quota = max(nano_cpus * _PERIOD_MICROSECONDS // 10**9, _QUOTA_MICROSECONDS_MIN)
    if version == 1:
        return {
            "cpu.shares": str(1024 * WEIGHT_PERCENT // 100),
            "cpu.cfs_quota_us": str(quota if nano_cpus else -1),
            "blkio.weight": str(500 * WEIGHT_PERCENT // 100),
            "blkio.bfq.weight": str(WEIGHT_PERCENT),
            "memory.limit_in_bytes": str(memory_bytes or -1),
            "memory.memsw.limit_in_bytes": str(memory_bytes or -1),
        }
    return {
        "cpu.weight": str(WEIGHT_PERCENT),
        "cpu.max": f"{quota if nano_cpus else 'max'} {_PERIOD_MICROSECONDS}",
        "io.weight": f"default {WEIGHT_PERCENT}",
        "io.bfq.weight": str(WEIGHT_PERCENT),
        "memory.max": str(memory_bytes or "max"),
        "memory.swap.max": "0" if memory_bytes else "max",
    }


def confine(settings: BuilderSettings, pid: int) -> None:
    """Create the cgroups, and move the builder process into its own.

    Raises:
        OSError: the kernel refuses a cgroup or the move.
    """
    layout, limits = cgroups.detect(), settings.limits
    machine_bytes = read_memory_bytes()
    cpus = len(os.sched_getaffinity(0))
    files = limit_files(layout.version, limits.memory_on(machine_bytes), limits.nano_cpus_on(cpus))
    for root in layout.roots:
        if layout.version == 1 and not set(root.name.split(",")) & set(_CONTROLLERS):
            continue
        builds, steps = (root / p.lstrip("/") for p in (settings.cgroup, settings.steps_cgroup))
        for directory in (builds / "builder", steps):
            directory.mkdir(parents=True, exist_ok=True)
        if layout.version != 1:
            _enable_controllers(root, builds)
        for name, value in files.items():
            _set(builds / name, value)
        _set(steps / "pids.max", str(limits.pids or "max"))
        (builds / "builder" / "cgroup.procs").write_text(str(pid))


def _enable_controllers(root: Path, builds: Path) -> None:
    for directory in reversed([builds, *builds.parents]):
        if directory.is_relative_to(root):
            offered = (directory / "cgroup.controllers").read_text().split()
            for name in set(offered) & set(_CONTROLLERS):
                _set(directory / "cgroup.subtree_control", f"+{name}")


def _set(file: Path, value: str) -> None:
    """Set a limit if this kernel has it. A parent's lower limit makes version 1 refuse one."""
    try:
        if file.exists():
            file.write_text(value)
    except OSError as error:
        log.warning("build_limit_not_set", file=str(file), error=reason_of(error))
