"""Measures for how long a job has made no progress, on the leader and on a node; see DESIGN.md.

The `Activity` of a job is a context variable, so every program that the job starts is watched.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from pathlib import Path

from disk import jobthread
from proto.system.waiting import cancel_tasks
from worker.backups.effort import Effort, EffortMeter
from worker.children import TOOL_OBSERVER

_SAMPLE_SECONDS = 1.0
_CHILDREN_WEIGHT = 0.1
"""A loop that waits for a server starts a client each time, which must not count as work."""
_CURRENT: ContextVar[Activity | None] = ContextVar("activity", default=None)


class Activity:
    """The progress of one job.

    Attributes:
        count: grows with each sign of progress.
        idle_seconds: the time since the last one, without pauses of the daemon itself.
        unmeasured: how many steps are running that count as progress for as long as they take.
        obstacles: the errors of the target for those requests that are being repeated.
    """

    def __init__(self) -> None:
        """Begin without any program."""
        self.count = 0
        self.idle_seconds = 0.0
        self.unmeasured = 0
        self.obstacles: dict[object, str] = {}
        self._tools: dict[asyncio.subprocess.Process, EffortMeter] = {}

    def note(self) -> None:
        """Record a sign of progress."""
        self.count += 1
        self.idle_seconds = 0.0

    @contextlib.asynccontextmanager
    async def measure(self) -> AsyncIterator[None]:
        """Watch a block, with the tasks and programs that it starts."""
        current, observer = _CURRENT.set(self), TOOL_OBSERVER.set(self._add_tool)
        sampling = asyncio.create_task(self._sample())
        try:
            yield
        finally:
            TOOL_OBSERVER.reset(observer)
            _CURRENT.reset(current)
            await cancel_tasks([sampling])

    def _add_tool(self, process: asyncio.subprocess.Process) -> None:
        self._tools[process] = EffortMeter()
        self.note()

    async def _sample(self) -> None:
        while True:
            await asyncio.sleep(_SAMPLE_SECONDS)
            self.idle_seconds += _SAMPLE_SECONDS
            self._tools = {p: meter for p, meter in self._tools.items() if p.returncode is None}
            worked = [
                meter.add_sample(_read_efforts([process.pid]), _SAMPLE_SECONDS)
                for process, meter in self._tools.items()
            ]
            if self.unmeasured or any(worked):
                self.note()


def note_progress() -> None:
    """Record that the present job, if there is one, has moved data or reached another step."""
    if (activity := _CURRENT.get()) is not None:
        activity.note()


def get_activity() -> Activity:
    """Return that of the present job; outside of a job, one that nobody reads."""
    return _CURRENT.get() or Activity()


def get_idle_seconds() -> float:
    """Return for how long the present job has made no progress; 0 outside of a job."""
    return get_activity().idle_seconds


@contextlib.contextmanager
def assume_progress() -> Iterator[None]:
    """Count a block as progress: work on the node's own disk, or a wait with a limit of its own."""
    activity = get_activity()
    activity.unmeasured += 1
    try:
        yield
    finally:
        activity.unmeasured -= 1


@contextlib.contextmanager
def ignore_progress() -> Iterator[None]:
    """Count nothing in a block: restic renews its lock every five minutes, also while it waits."""
    current, observer = _CURRENT.set(Activity()), TOOL_OBSERVER.set(None)
    try:
        yield
    finally:
        TOOL_OBSERVER.reset(observer)
        _CURRENT.reset(current)


async def run_on_disk[T](work: Callable[[], T]) -> T:
    """Run work on the node's own disk in a thread. It counts as progress: a sync shows none."""
    with assume_progress():
        return await jobthread.begin(work)


@contextlib.asynccontextmanager
async def limit_stall(seconds: float) -> AsyncIterator[None]:
    """Raise `TimeoutError` after a time without progress. Within a job, its limit holds instead."""
    if _CURRENT.get() is not None:
        yield
        return
    activity = Activity()

    async def expire(limit: asyncio.Timeout) -> None:
        while activity.idle_seconds < seconds:  # noqa: ASYNC110 -- it is sampled
            await asyncio.sleep(_SAMPLE_SECONDS)
        limit.reschedule(0)

    async with activity.measure(), asyncio.timeout(None) as limit:
        expiring = asyncio.create_task(expire(limit))
        try:
            yield
        finally:
            expiring.cancel()


async def watch_processes(list_pids: Callable[[], Awaitable[Iterable[int]]]) -> None:
    """Count the CPU and disk use of some processes of a container as progress, until cancelled."""
    meter = EffortMeter()
    while True:
        efforts = _read_efforts(await list_pids())
        # Polling and error messages would count as streams.
        sample = {pid: effort._replace(stream_bytes=0) for pid, effort in efforts.items()}
        if meter.add_sample(sample, _SAMPLE_SECONDS):
            note_progress()
        await asyncio.sleep(_SAMPLE_SECONDS)


def _read_efforts(pids: Iterable[int]) -> dict[int, Effort]:
    """Source: proc_pid_stat(5) and proc_pid_io(5)."""
    found = {}
    for pid in pids:
        name, _, fields = _read_file(pid, "stat").rpartition(b") ")
        if fields:
            user, system, *children = map(int, fields.split()[11:15])
            words = _read_file(pid, "io").split()
            io = dict(zip(words[::2], map(int, words[1::2]), strict=True))
            # restic writes its status every second, and has read all else that it writes.
            written = 0 if name.endswith(b"(restic") else io.get(b"wchar:", 0)
            found[pid] = Effort(
                (user + system + sum(children) * _CHILDREN_WEIGHT) / os.sysconf("SC_CLK_TCK"),
                io.get(b"read_bytes:", 0) + io.get(b"write_bytes:", 0),
                io.get(b"rchar:", 0) + written,
            )
    return found


def _read_file(pid: int, name: str) -> bytes:
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes()
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return b""  # The process has ended, or the kernel does not count this.
