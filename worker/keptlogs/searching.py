"""Carries out a `LogSearch`, and encodes the results in batches.

It is also the program of a search's child process, and imports little to start quickly.
"""

from __future__ import annotations

import contextlib
import heapq
import math
import os
import resource
import signal
import sys
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path

import msgspec

from proto.clock import SystemClock
from proto.errors import SwarmError, reason_of
from proto.ids import TaskID, container_id_of
from proto.sessions.keptlogs import (
    END_SLACK_NS,
    Batch,
    FoundLine,
    LogSearch,
    Tail,
    WantedLog,
    encode_batch,
)
from worker.keptlogs.layout import list_entries, list_services, locate
from worker.keptlogs.scanning import Scanner, Span
from worker.runtime.logs.logpaths import open_all

_BATCH_BYTES = 1 << 15
_BATCH_SECONDS = 0.2
_LINE_OVERHEAD_BYTES = 32


class Search:
    """One search in the logs of a node.

    Attributes:
        problem: why some lines are missing; "" if none are.
    """

    def __init__(
        self, root: Path, containers: Path, order: LogSearch, bytes_max: float = math.inf
    ) -> None:
        """Prepare the search; `bytes_max` is as for `Scanner`.

        Raises:
            InvalidError: the pattern is not valid.
        """
        self.problem = ""
        self._root = root
        self._containers = containers
        self._order = order
        self._scanner = Scanner(order.options, bytes_max)
        self._kept: dict[str, Path] = {}

    def _open(self, task: WantedLog) -> list[int]:
        """Open the files of a task, whose container may be removed at any moment."""
        if task.task_id not in self._kept:
            container = self._containers / container_id_of(TaskID(task.task_id))
            with contextlib.suppress(FileNotFoundError):
                spool = container / "logspool"
                descriptors = open_all(spool if spool.exists() else container)
                if descriptors and container.exists():
                    return descriptors
                for descriptor in descriptors:
                    os.close(descriptor)
            if task.service_id in list_services(self._root):
                for entry in list_entries(self._root, task.service_id):
                    self._kept[entry.task_id] = locate(self._root, entry)
        with contextlib.suppress(KeyError, FileNotFoundError):  # It has just expired.
            return open_all(self._kept[task.task_id])
        return []

    @contextlib.contextmanager
    def _opened(self, index: int) -> Iterator[list[Span]]:
        descriptors = self._open(self._order.tasks[index])
        try:
            yield self._scanner.find_spans(descriptors)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _read(self, index: int, *, is_tail: bool = False) -> Iterator[FoundLine]:
        read = self._scanner.read_last if is_tail else self._scanner.read
        try:
            with self._opened(index) as spans:
                yield from read(spans, index)
        except OSError as error:
            task_id = self._order.tasks[index].task_id
            self.problem = f"it cannot read the log of task {task_id}: {reason_of(error)}"

    def run(self) -> Iterator[FoundLine]:
        """Yield the results, oldest first.

        Raises:
            InvalidError: the last lines take too much memory.
        """
        return self._merge() if self._order.options.tail < 0 else iter(self._find_last())

    def _merge(self) -> Iterator[FoundLine]:
        """A task's files are opened when its time has come, so only few are open at once."""
        tasks = self._order.tasks
        heap: list[tuple[int, int, FoundLine | None, Iterator[FoundLine]]]
        heap = [(task.started_ns, i, None, self._read(i)) for i, task in enumerate(tasks)]
        heapq.heapify(heap)
        while heap:
            _, index, line, lines = heap[0]
            if line is not None:
                yield line
            if (line := next(lines, None)) is None:
                heapq.heappop(heap)
            else:
                heapq.heapreplace(heap, (line.time_ns, index, line, lines))

    def _find_last(self) -> list[FoundLine]:
        groups: dict[str, list[int]] = {}
        for index, task in enumerate(self._order.tasks):
            groups.setdefault(task.service_id if self._order.per_service else "", []).append(index)
        tail = Tail(self._order.options.tail)
        for group, indexes in groups.items():
            for line in self._find_last_of(indexes):
                tail.add(line, group)
        return tail.lines

    def _find_last_of(self, indexes: list[int]) -> list[FoundLine]:
        count, found = self._order.options.tail, list[FoundLine]()
        ends = {index: self._order.tasks[index].finished_ns or sys.maxsize for index in indexes}
        for index in sorted(indexes, key=ends.__getitem__, reverse=True):
            if not count or (len(found) == count and ends[index] + END_SLACK_NS < found[0].time_ns):
                break
            if lines := list(self._read(index, is_tail=True)):
                merged = heapq.merge(lines, found, key=attrgetter("time_ns"))
                found = Tail(count, merged).lines
        return found


def encode_results(
    root: Path, containers: Path, order: LogSearch, bytes_max: float = math.inf
) -> Iterator[bytes]:
    """Yield the batches of a search; `bytes_max` is as for `Scanner`."""
    clock = SystemClock()
    lines, size, sent_at = list[FoundLine](), 0, clock.monotonic()
    try:
        search = Search(root, containers, order, bytes_max)
        for line in search.run():
            lines.append(line)
            size += len(line.data) + _LINE_OVERHEAD_BYTES
            if size >= _BATCH_BYTES or clock.monotonic() - sent_at >= _BATCH_SECONDS:
                yield encode_batch(Batch(lines))
                lines, size, sent_at = [], 0, clock.monotonic()
        problem = search.problem
    except SwarmError as error:
        problem = error.message
    yield encode_batch(Batch(lines, is_last=True, problem=problem))


def main() -> None:
    """Run one search. The kernel ends the process when its CPU time is used up."""
    signal.setitimer(signal.ITIMER_PROF, float(sys.argv[4]))
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=LogSearch)
    with contextlib.suppress(BrokenPipeError):  # The daemon has ended.
        for batch in encode_results(Path(sys.argv[2]), Path(sys.argv[3]), order):
            sys.stdout.buffer.write(batch)
            sys.stdout.buffer.flush()
