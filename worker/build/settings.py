"""The builder's limits and directories, as the daemon's options set them. Pure."""

from __future__ import annotations

from pathlib import Path

import msgspec

MEMORY_PERCENT_DEFAULT = 50
"""The share of the machine's memory that all builds together may use."""
CPU_PERCENT_DEFAULT = 90
"""The share of the machine's CPU time that all builds together may use."""
PIDS_DEFAULT = 4096
"""The processes and threads of all running steps together."""
CACHE_PERCENT_DEFAULT = 10
"""The share of its disk that the cache may keep."""
CACHE_BYTES_DEFAULT_MAX = 20 << 30
IDLE_SECONDS = 300.0
"""How long the builder process stays after its last use."""


class BuildLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of a node's builds. None is the default, which depends on the machine.

    Attributes:
        memory_bytes, nano_cpus, pids: for all builds together; 0 is no limit.
        step_bytes: what one step may write; 0 leaves only the disk's reserve.
        cache_bytes: what the cache keeps between builds.
    """

    memory_bytes: int | None = None
    nano_cpus: int | None = None
    pids: int = PIDS_DEFAULT
    step_bytes: int = 0
    cache_bytes: int | None = None

    def memory_on(self, machine_bytes: int) -> int:
        """Return the memory limit on a machine with so much memory."""
        default = machine_bytes * MEMORY_PERCENT_DEFAULT // 100
        return default if self.memory_bytes is None else self.memory_bytes

    def nano_cpus_on(self, cpus: int) -> int:
        """Return the CPU limit on a machine with so many processors."""
        default = cpus * 10**9 * CPU_PERCENT_DEFAULT // 100
        return default if self.nano_cpus is None else min(self.nano_cpus, cpus * 10**9)

    def cache_on(self, disk_bytes: int) -> int:
        """Return the cache's limit on a disk of this size."""
        default = min(disk_bytes * CACHE_PERCENT_DEFAULT // 100, CACHE_BYTES_DEFAULT_MAX)
        return default if self.cache_bytes is None else self.cache_bytes


class BuilderSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon and its builder process share.

    Attributes:
        state_dir: the builder's directory on the disk.
        run_dir: its directory for sockets, which exists while a process runs, or after a crash.
        cgroup: the cgroup of all builds.
    """

    state_dir: str
    run_dir: str
    cgroup: str
    limits: BuildLimits = BuildLimits()

    @property
    def cache_dir(self) -> Path:
        """The cache."""
        return Path(self.state_dir, "cache")

    @property
    def contexts_dir(self) -> Path:
        """The contexts that clients have sent."""
        return Path(self.state_dir, "contexts")

    @property
    def work_dir(self) -> Path:
        """The temporary files of builds. It stays when empty, so that a full disk can be pruned."""
        return Path(self.state_dir, "work")

    @property
    def scratch_dir(self) -> Path:
        """The same for the transports."""
        return Path(self.state_dir, "scratch")

    @property
    def socket(self) -> Path:
        """Where the process accepts connections."""
        return Path(self.run_dir, "builder.sock")

    @property
    def steps_cgroup(self) -> str:
        """The parent of the containers of steps."""
        return f"{self.cgroup}/steps"
