"""Cuts tasks off the network when their volume's lease ends, even if the daemon hangs.

Each task's own network namespace gets a table whose rules drop everything but loopback, unless an
element with a timeout exists. The rules also name the time of day at which the lease ends: the
timeout begins only when the kernel gets it, and the daemon may have been paused before that.

    <run>/leases/<task ID>.task       the namespace and the volumes of a task
    <run>/leases/<volume ID>.until    until when its tasks may answer
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path

import msgspec

from overlay.kernel.netns import enter_namespace, in_new_thread, is_pinned, uncancelled
from overlay.kernel.nft import closing_soon, open_nft
from proto.clock import Clock
from proto.ids import TaskID

TABLE = "inet swarm_lease"
_TASK_SUFFIX, _VOLUME_SUFFIX = ".task", ".until"


class _FencedTask(msgspec.Struct, frozen=True):
    namespace: str
    volume_ids: tuple[str, ...]


def format_fence(seconds: float, wall: float) -> str:
    """Return the transaction that lets traffic pass for a time; an infinite one has no fence."""
    lines = [f"add table {TABLE}"]
    if seconds == math.inf:
        return "\n".join([*lines, f"delete table {TABLE}", ""])
    lines.append(f"add set {TABLE} sw_lease {{ type nf_proto; flags timeout; }}")
    lines += [f"flush table {TABLE}", f"flush set {TABLE} sw_lease"]
    milliseconds = int(max(seconds, 0.0) * 1000)
    for hook, link in (("input", "iifname"), ("output", "oifname")):
        chain = f"{TABLE} sw_{hook}"
        lines += [
            f"add chain {chain} {{ type filter hook {hook} priority -400; policy drop; }}",
            f'add rule {chain} {link} "lo" accept',
        ]
        if milliseconds:
            end = int(wall + seconds)
            lines.append(f"add rule {chain} meta nfproto @sw_lease meta time < {end} accept")
    if milliseconds:
        timeout = f"timeout {milliseconds // 1000}s{milliseconds % 1000}ms"
        lines.append(f"add element {TABLE} sw_lease {{ ipv4 {timeout}, ipv6 {timeout} }}")
    return "\n".join([*lines, ""])


class Fences:
    """The fences of this node's tasks."""

    def __init__(self, run_dir: Path, clock: Clock, is_running: Callable[[TaskID], bool]) -> None:
        """Take over the fences of an earlier daemon, and leave them as they are."""
        self._directory = run_dir / "leases"
        self._directory.mkdir(mode=0o700, exist_ok=True)
        self._clock = clock
        self._is_running = is_running
        self._lock = asyncio.Lock()
        self._ends = {
            path.stem: float(path.read_text())
            for path in self._directory.glob(f"*{_VOLUME_SUFFIX}")
        }
        self._tasks = {
            TaskID(path.stem): msgspec.json.decode(path.read_bytes(), type=_FencedTask)
            for path in self._directory.glob(f"*{_TASK_SUFFIX}")
        }

    def get_end(self, volume_id: str) -> float:
        """Return until when a volume's tasks may answer, also by an earlier daemon's rules."""
        return self._ends.get(volume_id, -math.inf)

    async def add_task(self, task_id: TaskID, namespace: str, volume_ids: Collection[str]) -> None:
        """Fence a task before its container is created."""
        async with self._lock:
            task = self._tasks[task_id] = _FencedTask(namespace, tuple(volume_ids))
            self._write(f"{task_id}{_TASK_SUFFIX}", msgspec.json.encode(task))
            await self._apply(task, self._ends)

    async def set_end(self, volume_id: str, end: float) -> None:
        """Let the tasks of a volume answer until a time, if their other volumes allow that."""
        async with self._lock:
            # At each moment the file has a time that no rule exceeds.
            self._store_end(volume_id, max(end, self.get_end(volume_id)))
            ends = self._ends | {volume_id: end}
            for task_id, task in list(self._tasks.items()):
                if not self._is_running(task_id):
                    del self._tasks[task_id]
                    (self._directory / f"{task_id}{_TASK_SUFFIX}").unlink(missing_ok=True)
                elif volume_id in task.volume_ids:
                    await self._apply(task, ends)
            self._store_end(volume_id, end)

    def _store_end(self, volume_id: str, end: float) -> None:
        if end != self._ends.get(volume_id):
            self._write(f"{volume_id}{_VOLUME_SUFFIX}", str(end).encode())
            self._ends[volume_id] = end

    async def _apply(self, task: _FencedTask, ends: Mapping[str, float]) -> None:
        end = min(ends.get(key, -math.inf) for key in task.volume_ids)
        await uncancelled(in_new_thread(partial(self._write_rules, Path(task.namespace), end)))

    def _write_rules(self, namespace: Path, end: float) -> None:
        if not is_pinned(namespace):
            return  # The container has ended.
        enter_namespace(namespace)
        with closing_soon(open_nft()) as nft:
            wall = self._clock.wall()
            nft.run(format_fence(end - self._clock.monotonic(), wall))

    def _write(self, name: str, data: bytes) -> None:
        draft = self._directory / "draft"
        draft.write_bytes(data)
        draft.replace(self._directory / name)
