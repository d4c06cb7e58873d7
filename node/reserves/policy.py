"""Decides the size of a node's reserves, and which container is at fault when memory runs out."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from proto.ids import ContainerID

WEIGHT = 400
"""The CPU and I/O weight of a protected cgroup. All containers together have 100."""
DAEMON_CACHE_BYTES = 64 << 20
SERVERS_CACHE_BYTES = 24 << 20
RESERVED_PIDS = 512
THRASHING_SECONDS = 10.0
SAMPLE_SECONDS = 60.0
"""How often the containers' memory is remembered, to tell later which one has grown."""
SAMPLES_KEPT = 10
_NOTABLE_SHARE = 0.01
"""Less of the machine's memory than this is no growth, and not worth a kill in another's place."""
_STALLED_SHARE = 0.4
_SCORE_MAX = 1000
_SCORE_MARGIN = 100
_RESERVE_STEP_BYTES = 1 << 20
_GROWTH_BYTES_PER_SECOND = 2 << 30


class NodeMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The machine's memory, including swap.

    Attributes:
        available_bytes: what containers can still get.
        held_bytes: what processes and tmpfs hold, which the kernel cannot drop.
    """

    total_bytes: int
    available_bytes: int
    held_bytes: int

    @property
    def is_low(self) -> bool:
        """Whether the OOM killer could act soon."""
        return self.available_bytes < min(self.total_bytes // 4, 2 << 30)

    @property
    def is_exhausted(self) -> bool:
        """Whether hardly any page cache is left. The kubelet evicts pods below 100 MiB too."""
        return self.available_bytes < min(self.total_bytes // 20, 100 << 20)

    @property
    def poll_seconds(self) -> float:
        """How long the available memory lasts if a container fills it quickly."""
        return min(max(self.available_bytes / _GROWTH_BYTES_PER_SECOND, 0.2), 2.0)


class ContainerMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The memory that a running container holds, and its settings.

    Attributes:
        limit_bytes: 0 without a limit.
        has_volume: whether it can write to a volume, or to a host path that may hold data.
    """

    id: ContainerID
    held_bytes: int
    reserved_bytes: int = 0
    has_limit: bool = False
    oom_score: int = 0
    tmpfs_bytes: int = 0
    limit_bytes: int = 0
    has_volume: bool = False


class Pressure(msgspec.Struct, frozen=True):
    """The kernel's counters at one time.

    Attributes:
        stalled_seconds: how long some process has waited for memory.
        reclaimed_pages: what kswapd has reclaimed. A container's own limit does not wake it.
    """

    at: float
    stalled_seconds: float
    reclaimed_pages: int


def compute_memory_reserve(held_bytes: int, cache_bytes: int, machine_bytes: int) -> int:
    """Return a cgroup's `memory.min`: what it holds, and page cache for its code and files."""
    reserve = min(held_bytes + cache_bytes, machine_bytes // 4)
    return reserve - reserve % _RESERVE_STEP_BYTES


def compute_pids_limit(kernel_limit: int, host_pids: int) -> int:
    """Return the PIDs that are left for all containers; the host's take at most half."""
    return max(kernel_limit - host_pids - RESERVED_PIDS, kernel_limit // 2)


def find_grower(
    node: NodeMemory,
    containers: Sequence[ContainerMemory],
    samples: Sequence[Sequence[ContainerMemory]],
) -> ContainerID | None:
    """Return the container that has grown most since the first sample that shows any growth."""
    for sample in samples:
        before = {container.id: container.held_bytes for container in sample}
        # A task that was killed and restarted only takes back what it had.
        net = _sum_stateless(containers) - _sum_stateless(sample)
        growth = {c.id: c.held_bytes - before.get(c.id, 0) for c in containers}
        growth |= {c.id: min(growth[c.id], net) for c in containers if not c.has_volume}
        if max(growth.values(), default=0) >= _NOTABLE_SHARE * node.total_bytes:
            return max(growth, key=growth.__getitem__)
    return None


def _sum_stateless(containers: Sequence[ContainerMemory]) -> int:
    return sum(container.held_bytes for container in containers if not container.has_volume)


def _is_spared(container: ContainerMemory, grower: ContainerID | None) -> bool:
    return container.has_volume and container.oom_score <= 0 and container.id != grower


def find_culprit(
    node: NodeMemory,
    containers: Sequence[ContainerMemory],
    *,
    prefers_expendable: bool,
    grower: ContainerID | None = None,
) -> ContainerMemory | None:
    """Return the container that is furthest above its reservation; None if the host holds more.

    With `prefers_expendable`, positive OOM scores count as they do in the kernel. Negative ones
    always count. A container with a volume comes after the others, unless it is the `grower`.
    """

    def weigh(container: ContainerMemory) -> int:
        score = container.oom_score if prefers_expendable else min(container.oom_score, 0)
        excess = container.held_bytes - container.reserved_bytes
        return excess + score * node.total_bytes // _SCORE_MAX

    host_bytes = max(node.held_bytes - sum(container.held_bytes for container in containers), 0)
    culprit = max((c for c in containers if weigh(c) > host_bytes), key=weigh, default=None)
    # Without a mark, the kernel would take the largest.
    exposed = culprit or _find_largest(containers)
    if exposed is None or exposed.held_bytes <= host_bytes or not _is_spared(exposed, grower):
        return culprit
    others = (
        other
        for other in containers
        if not _is_spared(other, grower)
        and other.oom_score >= 0
        and other.held_bytes >= _NOTABLE_SHARE * node.total_bytes
    )
    return max(others, key=lambda other: (other.id == grower, weigh(other)), default=culprit)


def _find_largest(containers: Sequence[ContainerMemory]) -> ContainerMemory | None:
    return max(containers, key=lambda container: container.held_bytes, default=None)


def needs_mark(
    node: NodeMemory,
    containers: Sequence[ContainerMemory],
    culprit: ContainerMemory,
    grower: ContainerID | None,
) -> bool:
    """Tell whether the kernel is to be directed to the culprit.

    A mark also changes what happens when a container reaches its own limit. So one with a limit is
    marked only to spare a volume's task, and if the node's memory would run out first.
    """
    if not culprit.has_limit:
        return True
    spared = (c for c in containers if c is not culprit and _is_spared(c, grower))
    return any(spared) and culprit.limit_bytes - culprit.held_bytes > node.available_bytes


def compute_oom_score(
    node: NodeMemory,
    containers: Sequence[ContainerMemory],
    culprit: ContainerMemory,
    process_bytes: int,
) -> int:
    """Return the score with which a process of the culprit outweighs each other container.

    It is no higher than that, so builds and previews are still killed first.
    """
    largest = max((other.held_bytes for other in containers if other is not culprit), default=0)
    wanted = max(culprit.held_bytes, largest + _SCORE_MARGIN * node.total_bytes // _SCORE_MAX)
    score = max(wanted - process_bytes, 0) * _SCORE_MAX // node.total_bytes
    return min(score + max(culprit.oom_score, 0), _SCORE_MAX)


def is_filling_tmpfs(node: NodeMemory, before: ContainerMemory, now: ContainerMemory) -> bool:
    """Tell whether a container holds mostly tmpfs, which takes the last memory by the next poll."""
    # Pages that are only unmapped raise the first, and take no memory.
    growth = min(now.tmpfs_bytes - before.tmpfs_bytes, now.held_bytes - before.held_bytes)
    is_growing = growth > max(node.available_bytes, 0)
    return node.is_exhausted and is_growing and now.tmpfs_bytes > now.held_bytes // 2


def is_thrashing(first: Pressure, last: Pressure) -> bool:
    """Tell whether processes spent much of a period waiting for the machine's memory."""
    stalled = last.stalled_seconds - first.stalled_seconds
    is_machine_wide = last.reclaimed_pages > first.reclaimed_pages
    return is_machine_wide and stalled >= _STALLED_SHARE * (last.at - first.at)
