"""Keeps the reserves up to date, in a thread, so that a busy event loop does not delay it."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import structlog

from node.reserves import policy, readings, settings
from node.reserves.oom import OomGuard
from node.settings.config import DaemonConfig
from proto.clock import SystemClock
from proto.errors import reason_of
from worker.runtime.linux import cgroups, daemon_cgroup

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PROC = Path("/proc")
_REFRESH_SECONDS = 5.0
_STOP_SECONDS = 2.0
_CPU_SHARE = 0.05


@contextlib.contextmanager
def keep_reserves(config: DaemonConfig) -> Iterator[None]:
    """Protect the node during the block. A failure is logged, and the node works without that."""
    keeper, stop = _Keeper(config), threading.Event()
    thread = threading.Thread(target=keeper.run, args=(stop,), name="reserves", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(_STOP_SECONDS)


class _Keeper:
    def __init__(self, config: DaemonConfig) -> None:
        root = self._root = cgroups.MOUNT_POINT
        self._parent = root / config.cgroup_parent.lstrip("/")
        self._guard = OomGuard(config.containers_dir, config.cgroup_parent, root, _PROC)
        self._failing: set[str] = set()
        self._reserved_cache_bytes = 0
        self._own = daemon_cgroup.find_own_cgroup()
        with self._log_failure("cgroups"):
            self._own = settings.create_cgroups(root, self._own)

    def run(self, stop: threading.Event) -> None:
        with self._log_failure("servers"):
            daemon_cgroup.adopt_servers()
        with self._log_failure("marks"):
            self._guard.clear_marks()
        refresh_at = pause = 0.0
        while not stop.wait(pause):
            now, pause = SystemClock().monotonic(), _REFRESH_SECONDS
            if now >= refresh_at:
                refresh_at = now + _REFRESH_SECONDS
                self._refresh()
            with self._log_failure("oom"):
                cpu_seconds = time.thread_time()
                node = readings.read_node_memory(_PROC, self._reserved_cache_bytes)
                self._guard.poll(node, now)
                pause = max(node.poll_seconds, (time.thread_time() - cpu_seconds) / _CPU_SHARE)
        with self._log_failure("marks"):
            self._guard.clear_marks()

    def _refresh(self) -> None:
        caches = {self._root / daemon_cgroup.SERVERS_CGROUP: policy.SERVERS_CACHE_BYTES}
        if self._own.parent == self._root:
            caches[self._own] = policy.DAEMON_CACHE_BYTES
        with self._log_failure("weights and memory"):
            machine_bytes = readings.read_counters(_PROC / "meminfo")["MemTotal"] << 10
            self._reserved_cache_bytes = sum(
                settings.protect_cgroup(cgroup, cache_bytes, machine_bytes)
                for cgroup, cache_bytes in caches.items()
            )
        if not self._own.is_relative_to(self._parent):
            with self._log_failure("pids"):
                settings.reserve_pids(self._parent, _PROC)

    @contextlib.contextmanager
    def _log_failure(self, step: str) -> Iterator[None]:
        """Log a step's error once, until the step has worked again."""
        try:
            yield
        except OSError as error:
            if step not in self._failing:
                log.warning("node_not_protected", step=step, error=reason_of(error))
            self._failing.add(step)
        else:
            self._failing.discard(step)
