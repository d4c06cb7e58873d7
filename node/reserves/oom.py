"""Directs the kernel's OOM killer to the container at fault, and ends thrashing.

The kernel compares single processes, so it overlooks a container with many small ones or with a
full tmpfs. While memory is low, that container is *marked*: its main process has a higher OOM
score, and `memory.oom.group` makes the kernel kill all of it. A mark alone kills nothing.
"""

from __future__ import annotations

import contextlib
import errno
import signal
from collections import deque
from collections.abc import Iterator
from pathlib import Path

import structlog

from node.reserves import policy, readings
from node.reserves.policy import ContainerMemory, NodeMemory, Pressure
from proto.errors import reason_of
from proto.ids import ContainerID
from proto.volumes.hostpaths import may_hold_data
from worker.runtime.api import ContainerConfig
from worker.runtime.directory import NODE_OOM, ContainerDirectory, stored_configs
from worker.runtime.linux import cgroups, procfs

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_GROUP_FILE = "memory.oom.group"


class OomGuard:
    """Watches the containers while memory is low. Methods block, and may raise `OSError`."""

    def __init__(self, containers_dir: Path, cgroup_parent: str, root: Path, proc: Path) -> None:
        """Begin without a mark; `root` and `proc` are the mount points of cgroups and /proc."""
        self._containers_dir = containers_dir
        self._cgroup_parent = cgroup_parent
        self._root = root
        self._proc = proc
        self._configs: dict[str, ContainerConfig] = {}
        self._measured: dict[str, ContainerMemory] = {}
        self._marked: ContainerConfig | None = None
        self._exhausted_since: Pressure | None = None
        # The last sample before memory became low, and the most recent ones from then on.
        self._first_sample: list[ContainerMemory] = []
        self._samples: deque[list[ContainerMemory]] = deque(maxlen=policy.SAMPLES_KEPT)
        self._sample_at = 0.0

    def clear_marks(self) -> None:
        """Remove all marks, including those of a daemon that was killed."""
        self._marked = None
        for config in stored_configs(self._containers_dir):
            self._unmark(config)

    def poll(self, node: NodeMemory, now: float) -> None:
        """Move the mark to the container at fault, and kill one that thrashes or fills a tmpfs."""
        containers = self._measure_containers() if node.is_low else []
        grower = self._find_grower(node, containers, now)
        culprit = policy.find_culprit(node, containers, prefers_expendable=False, grower=grower)
        wanted = None
        if culprit is not None and policy.needs_mark(node, containers, culprit, grower):
            wanted = self._configs[culprit.id]
        if self._marked is not None and self._marked is not wanted:
            self._unmark(self._marked)
        self._marked = wanted
        if culprit is not None and wanted is not None:
            self._mark(node, containers, culprit)
        before, self._measured = self._measured, {row.id: row for row in containers}
        has_thrashed = self._has_thrashed(node, now)
        victim = policy.find_culprit(node, containers, prefers_expendable=True, grower=grower)
        if victim is not None and (
            has_thrashed or policy.is_filling_tmpfs(node, before.get(victim.id, victim), victim)
        ):
            self._kill(victim)

    def _find_grower(
        self, node: NodeMemory, containers: list[ContainerMemory], now: float
    ) -> ContainerID | None:
        """Take a sample if one is due, and compare the containers with the earlier ones."""
        if now >= self._sample_at:
            self._sample_at = now + policy.SAMPLE_SECONDS
            sample = containers
            if not node.is_low:
                sample = self._measure_containers()
                self._configs = {}
                self._samples.clear()
            if not self._samples:
                self._first_sample = sample
            self._samples.append(sample)
        samples = [self._samples[0], self._first_sample] if self._samples else []
        return policy.find_grower(node, containers, samples)

    def _find_directory(self, name: str) -> ContainerDirectory:
        return ContainerDirectory(self._containers_dir / name, self._containers_dir / name)

    def _find_cgroup(self, config: ContainerConfig) -> Path:
        return self._root / (config.cgroup_parent or self._cgroup_parent).lstrip("/") / config.id

    def _measure_containers(self) -> list[ContainerMemory]:
        self._configs = {
            path.name: config
            for path in self._containers_dir.glob("[!.]*")
            if (config := self._configs.get(path.name) or self._find_directory(path.name).config())
        }
        containers = []
        for config in self._configs.values():
            cgroup = self._find_cgroup(config)
            with _ignore_exit():
                if not readings.read_counters(cgroup / "cgroup.events")["populated"]:
                    continue
                held = readings.read_held_bytes(cgroup)
                low = (cgroup / "memory.low").read_text().strip()
                limit = (cgroup / "memory.max").read_text().strip()
                containers.append(
                    ContainerMemory(
                        id=config.id,
                        held_bytes=held,
                        reserved_bytes=held if low == "max" else int(low),
                        has_limit=limit != "max",
                        limit_bytes=0 if limit == "max" else int(limit),
                        has_volume=_writes_to_volume(config),
                        oom_score=config.oom_score_adj,
                        tmpfs_bytes=readings.read_tmpfs_bytes(cgroup),
                    )
                )
        return containers

    def _mark(
        self, node: NodeMemory, containers: list[ContainerMemory], culprit: ContainerMemory
    ) -> None:
        record = self._find_directory(culprit.id).record()
        if record is None or procfs.start_time(record.pid) != record.pid_started:
            return
        with _ignore_exit():
            process = self._proc / str(record.pid)
            kib = readings.read_counters(process / "status")
            process_bytes = (kib.get("VmRSS", 0) + kib.get("VmSwap", 0)) << 10
            score = policy.compute_oom_score(node, containers, culprit, process_bytes)
            (self._find_cgroup(self._configs[culprit.id]) / _GROUP_FILE).write_text("1")
            (process / "oom_score_adj").write_text(str(score))

    def _unmark(self, config: ContainerConfig) -> None:
        cgroup = self._find_cgroup(config)
        with _ignore_exit():
            if not int((cgroup / _GROUP_FILE).read_text()):
                return
            # New processes have inherited the score.
            for pid in cgroups.processes(cgroup):
                file = self._proc / str(pid) / "oom_score_adj"
                with _ignore_exit():
                    if int(file.read_text()) > config.oom_score_adj:
                        file.write_text(str(config.oom_score_adj))
            (cgroup / _GROUP_FILE).write_text("0")

    def _has_thrashed(self, node: NodeMemory, now: float) -> bool:
        first = self._exhausted_since
        if node.is_exhausted and first is not None and now - first.at < policy.THRASHING_SECONDS:
            return False
        last = readings.read_pressure(self._proc, now) if node.is_exhausted else None
        self._exhausted_since = last
        return first is not None and last is not None and policy.is_thrashing(first, last)

    def _kill(self, victim: ContainerMemory) -> None:
        directory = self._find_directory(victim.id)
        record = directory.record()
        if record is None:
            return
        log.warning("container_killed_for_memory", container_id=victim.id, bytes=victim.held_bytes)
        try:
            directory.write("oom", NODE_OOM)
        except OSError as error:
            log.warning("oom_not_recorded", container_id=victim.id, error=reason_of(error))
        procfs.send_signal(record.pid, record.pid_started, signal.SIGKILL)


def _writes_to_volume(config: ContainerConfig) -> bool:
    """A host path with data counts too. Unlike that, a volume's path is not in the spec."""
    return any(
        mount.type == "bind"
        and not (mount.read_only or mount.target.startswith("/dev/"))
        and (not mount.options.source or may_hold_data(mount.options.source))
        for mount in config.mounts
    )


@contextlib.contextmanager
def _ignore_exit() -> Iterator[None]:
    """Skip the rest of the block if its process or cgroup no longer exists."""
    try:
        yield
    except OSError as error:
        if error.errno not in {errno.ENOENT, errno.ENODEV, errno.ESRCH}:
            raise
