"""Gives a restricted caller only a share of the task logs that nodes stream at once."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence

from aiohttp import web

from engine.fairness.admission import ADMISSION, identify_caller, is_limited
from engine.gate.call import CALL
from engine.http.requests import container_backend_of
from proto.errors import TooManyRequestsError
from proto.ids import TaskID
from proto.objects import Task
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.shares import Shares
from proto.system.waiting import closing

# Half of what a node and the cluster stream, since each manager counts for itself.
NODE_LOGS_MAX, LOGS_MAX = 1_000, 10_000
_ALL = ""


def read_task_logs(
    request: web.Request, task_ids: Sequence[TaskID], options: LogOptions
) -> AsyncIterator[tuple[Task, LogRecord]]:
    """Return the output of tasks; it fails at once if that is more than the caller's share."""
    backend = container_backend_of(request)
    lines = backend.task_logs(task_ids, options)
    if not is_limited(request[CALL]):
        return lines
    # From the table, since a role with `service.logs` need not see tasks.
    nodes = (task.node_id for task in map(backend.control().view().tasks.get, task_ids) if task)
    counts = Counter[str](node for node in nodes if node != backend.node_id)
    counts[_ALL] = counts.total()  # This includes the tasks without a node.

    async def read() -> AsyncGenerator[tuple[Task, LogRecord]]:
        with contextlib.ExitStack() as stack:
            for node_id, count in (+counts).items():
                stack.enter_context(_hold(request, node_id, count))
            async with closing(lines):
                async for line in lines:
                    yield line

    return read()


@contextlib.contextmanager
def _hold(request: web.Request, node_id: str, count: int) -> Iterator[None]:
    by_node, caller = request.app[ADMISSION].task_logs, identify_caller(request[CALL])
    shares = by_node.get(node_id) or Shares(LOGS_MAX if node_id == _ALL else NODE_LOGS_MAX)
    if not shares.take(caller, count):
        raise TooManyRequestsError(
            "you are reading the logs of too many tasks at once: close some, or name one task"
        )
    by_node[node_id] = shares
    try:
        yield
    finally:
        shares.release(caller, count)
        if not shares.held:
            del by_node[node_id]
