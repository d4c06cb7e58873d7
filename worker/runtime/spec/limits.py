"""Creates the member `linux.resources` of the OCI `config.json`: a container's limits. Pure.

It is the same for both versions of control groups; the runtime converts it.

Source: runtime-spec 1.0.2 `config-linux.md`; moby `daemon/daemon_unix.go`.
"""

from __future__ import annotations

from worker.runtime.api import ContainerLimits, DeviceLimits, DiskLimits, MissingLimit
from worker.runtime.spec.hostfacts import HostFacts

CPU_PERIOD_MICROSECONDS = 100_000
# The smallest quota that the kernel accepts (Documentation/scheduler/sched-bwc.rst).
CPU_QUOTA_MICROSECONDS_MIN = 1000

# The allowed devices: null, zero, full, random, urandom, tty, console, ptmx and the
# pseudo-terminals. As in Docker, a container may create any device (mknod), but only open these.
DEVICE_RULES: tuple[dict[str, object], ...] = (
    {"allow": False, "access": "rwm"},
    {"allow": True, "type": "c", "access": "m"},
    {"allow": True, "type": "b", "access": "m"},
    {"allow": True, "type": "c", "major": 1, "minor": 3, "access": "rwm"},
    {"allow": True, "type": "c", "major": 1, "minor": 5, "access": "rwm"},
    {"allow": True, "type": "c", "major": 1, "minor": 7, "access": "rwm"},
    {"allow": True, "type": "c", "major": 1, "minor": 8, "access": "rwm"},
    {"allow": True, "type": "c", "major": 1, "minor": 9, "access": "rwm"},
    {"allow": True, "type": "c", "major": 5, "minor": 0, "access": "rwm"},
    {"allow": True, "type": "c", "major": 5, "minor": 1, "access": "rwm"},
    {"allow": True, "type": "c", "major": 5, "minor": 2, "access": "rwm"},
    {"allow": True, "type": "c", "major": 136, "access": "rwm"},
)


def _disk_limits(limits: DiskLimits, facts: HostFacts) -> dict[str, object]:
    def numbered(found: DeviceLimits, name: str) -> list[dict[str, int]]:
        disks = [(facts.disks[path], value) for path, value in found]
        return [{"major": disk[0], "minor": disk[1], name: value} for disk, value in disks]

    weight = limits.weight if facts.has_disk_weight else 0
    weights = limits.weights if facts.has_disk_weight else ()
    result = {
        "weight": weight,
        "weightDevice": numbered(weights, "weight"),
        "throttleReadBpsDevice": numbered(limits.read_bps, "rate"),
        "throttleWriteBpsDevice": numbered(limits.write_bps, "rate"),
        "throttleReadIOPSDevice": numbered(limits.read_iops, "rate"),
        "throttleWriteIOPSDevice": numbered(limits.write_iops, "rate"),
    }
    return {name: value for name, value in result.items() if value}


def _memory_limits(limits: ContainerLimits, facts: HostFacts) -> dict[str, int]:
    memory: dict[str, int] = {}
    if limits.memory_bytes:
        memory["limit"] = limits.memory_bytes
    if limits.memory_reservation_bytes:
        memory["reservation"] = limits.memory_reservation_bytes
    if limits.swap_bytes is not None and facts.has_swap_limit:
        memory["swap"] = limits.swap_bytes
    if limits.memory_swappiness is not None and facts.cgroup_version == 1:
        memory["swappiness"] = limits.memory_swappiness
    if limits.survives_full_memory and facts.cgroup_version == 1:
        memory["disableOOMKiller"] = True
    return memory


def missing_limits(facts: HostFacts) -> frozenset[MissingLimit]:
    """Return the limits that `resources_of` leaves out on a machine."""
    known: dict[MissingLimit, bool] = {
        "disk weight": facts.has_disk_weight,
        "oom killer": facts.cgroup_version == 1,
        "pids": facts.has_pids_limit,
        "swap": facts.has_swap_limit,
        "swappiness": facts.cgroup_version == 1,
    }
    return frozenset(name for name, is_known in known.items() if not is_known)


def resources_of(limits: ContainerLimits, facts: HostFacts) -> dict[str, object]:
    """Return the member `linux.resources`, which is the same for both versions of cgroups.

    As in Docker, limits of swap are omitted if the machine does not support them, and so is
    swappiness with version 2.
    """
    result: dict[str, object] = {"devices": DEVICE_RULES}
    cpu: dict[str, object] = {}
    if limits.nano_cpus:
        quota = limits.nano_cpus * CPU_PERIOD_MICROSECONDS // 1_000_000_000
        cpu = {
            "period": CPU_PERIOD_MICROSECONDS,
            "quota": max(quota, CPU_QUOTA_MICROSECONDS_MIN),
        }
    given = {
        "period": limits.cpu_period,
        "quota": max(limits.cpu_quota, 0),  # crun fails at the -1 that means none.
        "shares": limits.cpu_shares,
        "cpus": limits.cpus,
        "mems": limits.memory_nodes,
    }
    cpu |= {name: value for name, value in given.items() if value}
    if cpu:
        result["cpu"] = cpu
    if memory := _memory_limits(limits, facts):
        result["memory"] = memory
    if disks := _disk_limits(limits.disks, facts):
        result["blockIO"] = disks
    pids = limits.pids or facts.pids_default
    if pids > 0 and facts.has_pids_limit:
        result["pids"] = {"limit": pids}
    return result
