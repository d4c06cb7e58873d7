"""Runs a search on all nodes that have logs for it, and merges their results by time."""

from __future__ import annotations

import heapq
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import NamedTuple

from aiohttp import web
from msgspec.structs import replace

from engine.fairness.tasklogs import read_task_logs
from engine.http.requests import CLOCK, container_backend_of, flag
from engine.keptlogs.choice import divide_work, is_in_time
from engine.keptlogs.nodes import describe_problem, get_whole_view, search_node
from engine.keptlogs.scope import Scope
from proto.errors import NotFoundError, SwarmError, UnavailableError
from proto.ids import NodeID, ServiceID, TaskID
from proto.levels import FEATURE_LEVEL
from proto.objects import NANOSECONDS, Task
from proto.sessions.keptlogs import (
    NAME_DETAIL,
    SLOT_DETAIL,
    FoundLine,
    LoggedTask,
    LogSearch,
    Tail,
    WantedLog,
)
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.waiting import closing, run_together
from proto.text import printable
from worker.runtime.api import NO_LOG

PROBLEMS_MAX = 10
"""How many reasons for missing lines an error names."""
_NAME_CHARACTERS_MAX = 64

Lines = AsyncGenerator[tuple[Task, LogRecord]]
Details = tuple[tuple[str, str], ...]


class _Source(NamedTuple):
    task: Task
    details: Details
    service_name: str


def _name_task(service_name: str, slot: int) -> Details:
    return (NAME_DETAIL, service_name), (SLOT_DETAIL, str(slot))


class Search:
    """One client's search.

    Attributes:
        tasks: those of its tasks that the cluster still has.
    """

    def __init__(
        self, request: web.Request, scope: Scope, options: LogOptions, *, has_removed: bool
    ) -> None:
        """Choose the tasks.

        Raises:
            SwarmError: the task in the query is not found.
        """
        self._request, self._options, self._scope = request, options, scope
        self._names = {service.id: service.spec.name for service in scope.services}
        self._sources: list[_Source] = []
        self._now_ns = int(request.app[CLOCK].wall() * NANOSECONDS)
        self._per_service = flag(request, "per_service")
        self.task_id = wanted = request.query.get("task", "")
        control = container_backend_of(request).control()
        rows = (task for service in scope.services for task in control.tasks.of(service.id))
        self.tasks = [task for task in rows if wanted in {"", task.id}]
        present = {task.id for task in self.tasks}
        self._logs = [
            task
            for task in scope.inventory.tasks
            if wanted in {"", task.id} and (has_removed or task.id in present)
        ]
        used = {task.node_id for task in self.tasks}
        is_complete = not has_removed or (wanted and (self.tasks or self._logs))
        self._problems = {
            describe_problem(request, node_id, reason)
            for node_id, reason in scope.inventory.silent.items()
            if node_id in used or not is_complete
        }
        if wanted and not (self.tasks or self._logs or self._problems):
            name = printable(wanted, _NAME_CHARACTERS_MAX)
            raise NotFoundError("task", wanted, f"the service has no log of task {name}")
        mute = (task.service_name for task in self._logs if not task.is_readable)
        self._problems |= {
            f"service {printable(name, _NAME_CHARACTERS_MAX)}: {NO_LOG}" for name in mute
        }

    def _find_cut(self, node_id: str) -> int:
        """Return the time on a node at which the search ends and following begins."""
        return self._scope.inventory.clocks.get(node_id, self._now_ns)

    def _limit(self, node_id: str) -> LogOptions:
        options, cut = self._options, self._find_cut(node_id)
        if not options.follow:
            return options
        return replace(options, follow=False, until_ns=min(options.until_ns or cut, cut))

    async def _search_node(
        self, node_id: str, tasks: Sequence[LoggedTask]
    ) -> AsyncGenerator[FoundLine]:
        first = len(self._sources)
        for task in tasks:
            row = Task(
                TaskID(task.id), service_id=ServiceID(task.service_id), node_id=NodeID(node_id)
            )
            names = _name_task(task.service_name, task.origin.slot)
            self._sources.append(_Source(row, (*task.details, *names), task.service_name))
        wanted = [WantedLog(t.id, t.service_id, t.started_ns, t.finished_ns) for t in tasks]
        order = LogSearch(wanted, self._limit(node_id), self._per_service)
        batches = search_node(self._request, node_id, order)
        try:
            async with aclosing(batches):
                async for lines in batches:
                    for time_ns, index, stream, data in lines:
                        yield FoundLine(time_ns, first + index, stream, data)
        except SwarmError as error:
            self._problems.add(describe_problem(self._request, node_id, error.message))

    async def read(self, task_id: TaskID, options: LogOptions) -> Lines:
        """Yield all lines of a task that the cluster has, as its node streams them."""
        if task_id not in get_whole_view(self._request).tasks:
            return
        lines = read_task_logs(self._request, (task_id,), options)
        async with closing(lines):
            async for task, record in lines:
                names = _name_task(self._names[task.service_id], task.slot)
                yield task, replace(record, details=(*record.details, *names))

    def follow(self) -> list[Lines]:
        """Return all lines of each present task that come after those of `run`."""
        since = self._options.since_ns
        return [
            self.read(task.id, replace(self._options, tail=-1, since_ns=max(since, cut + 1)))
            for task in self.tasks
            for cut in [self._find_cut(task.node_id) if task.node_id else 0]
        ]

    async def run(self) -> Lines:
        """Yield the lines that exist, oldest first."""
        by_node: dict[str, list[LoggedTask]] = {}
        for task in self._logs:
            if task.is_readable and task.size_bytes and is_in_time(task, self._options):
                by_node.setdefault(task.node_id, []).append(task)
        sources = [
            self._search_node(node_id, part)
            for node_id, tasks in by_node.items()
            for part in self._divide(node_id, tasks)
        ]
        tail = Tail(self._options.tail)
        async with aclosing(_merge_by_time(sources if self._options.tail else [])) as lines:
            async for line in lines:
                if self._options.tail < 0:
                    yield self._convert(line)
                else:
                    tail.add(line, self._sources[line.task].service_name * self._per_service)
        for line in tail.lines:
            yield self._convert(line)

    def _divide(self, node_id: str, tasks: Sequence[LoggedTask]) -> Iterable[Sequence[LoggedTask]]:
        """Return the searches of a node. That of the previous release has no tail per service."""
        node = get_whole_view(self._request).nodes.get(NodeID(node_id))
        is_old = node is not None and node.description.engine.feature_level < FEATURE_LEVEL
        if not (is_old and self._per_service and self._options.tail > 0):
            return divide_work(tasks)
        names = sorted({task.service_name for task in tasks})
        return [[task for task in tasks if task.service_name == name] for name in names]

    def _convert(self, line: FoundLine) -> tuple[Task, LogRecord]:
        task, details, _ = self._sources[line.task]
        return task, LogRecord(line.time_ns, line.stream, line.data, details)

    def _list_problems(self) -> str:
        reasons, more = sorted(self._problems), len(self._problems) - PROBLEMS_MAX
        return "; ".join(reasons[:PROBLEMS_MAX]) + (f"; and {more} more" if more > 0 else "")

    def check_complete(self) -> None:
        """Raise `UnavailableError` if `run` has missed lines."""
        if self._problems:
            raise UnavailableError(self._list_problems())

    def note_problems(self) -> Iterable[tuple[Task, LogRecord]]:
        """Say the same in a line of a task, for a stream that goes on."""
        text = f"swarm: the logs are incomplete: {self._list_problems()}\n".encode()
        for task in self.tasks[:1] if self._problems else ():
            names = _name_task(self._names[task.service_id], task.slot)
            yield task, LogRecord(self._now_ns, "stderr", text, names)


async def _merge_by_time(sources: Sequence[AsyncGenerator[FoundLine]]) -> AsyncGenerator[FoundLine]:
    heap: list[tuple[int, int, FoundLine]] = []

    async def advance(index: int) -> None:
        if (line := await anext(sources[index], None)) is not None:
            heapq.heappush(heap, (line.time_ns, index, line))

    async with AsyncExitStack() as stack:
        for source in sources:
            stack.push_async_callback(source.aclose)
        await run_together(*map(advance, range(len(sources))))
        while heap:
            _, index, line = heapq.heappop(heap)
            yield line
            await advance(index)
