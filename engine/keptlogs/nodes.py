"""Asks the nodes which logs they have, and has them searched."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Container
from contextlib import aclosing
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec
from aiohttp import web

from engine.fairness.admission import identify_caller
from engine.gate.call import CALL
from engine.gate.nodes import node_resource
from engine.gate.visibility import visibility_of
from engine.http.requests import BACKEND, container_backend_of
from engine.nodes.resources.sending import fetched, gathered, stream_response
from manager.access.rights import ADMINISTRATOR
from manager.store import View
from proto.errors import SwarmError, UnavailableError
from proto.ids import NodeID, TaskID
from proto.objects import Node, NodeState
from proto.sessions.keptlogs import (
    LOCAL_LINES_PATH,
    LOCAL_TASKS_PATH,
    FoundLine,
    LoggedTask,
    LoggedTasks,
    LogSearch,
    take_batches,
)
from proto.text import printable

_PROBLEM_CHARACTERS_MAX = 300


class Inventory(NamedTuple):
    """What the nodes have said about their logs.

    Attributes:
        clocks: the time on each node that has answered, by its ID.
        silent: why the others have not.
    """

    tasks: list[LoggedTask]
    clocks: dict[str, int]
    silent: dict[str, str]


def get_whole_view(request: web.Request) -> View:
    """Return the cluster's state, including what the caller may not see."""
    return request.app[BACKEND].control().view()


def describe_problem(request: web.Request, node_id: str, reason: str) -> str:
    """Say why the logs of a node are missing, without naming one that the caller may not see."""
    node = get_whole_view(request).nodes.get(NodeID(node_id))
    if node is None or not visibility_of(request).shows(node_resource(node)):
        return "a node has not sent its logs"
    return f"node {node.name}: {printable(reason, _PROBLEM_CHARACTERS_MAX)}"


async def take_inventory(
    request: web.Request, service: str = "", stack: str = "", asked: Container[str] | None = None
) -> Inventory:
    """Ask all nodes, or some, for the tasks of a service or stack. Rights are not checked."""
    view, backend = get_whole_view(request), container_backend_of(request)
    target = f"{LOCAL_TASKS_PATH}?{urlencode({'service': service, 'stack': stack})}"
    reasons: dict[str, str] = {}

    async def ask(node: Node) -> LoggedTasks:
        try:
            if node.id == backend.node_id and backend.kept_logs is not None:
                return await backend.kept_logs.list_tasks(service, stack)
            if node.status.state is NodeState.DOWN:
                raise UnavailableError("it is down")
            return await fetched(request, node, target, LoggedTasks, rights=ADMINISTRATOR)
        except SwarmError as error:
            reasons[node.id] = error.message
            raise

    nodes = [node for node in view.nodes if asked is None or node.id in asked]
    answers, silent = await gathered(nodes if backend.kept_logs else (), ask)
    tasks = [
        task
        for node_id, answer in sorted(answers.items())
        for task in answer.tasks
        # A node answers only for itself, and not for what it ran in another cluster.
        if task.node_id == node_id
        if (row := view.tasks.get(TaskID(task.id))) is None or row.node_id == node_id
    ]
    return Inventory(
        tasks,
        {node_id: answer.now_ns for node_id, answer in answers.items()},
        {node_id: reasons.get(node_id, "it did not respond") for node_id in silent},
    )


async def search_node(
    request: web.Request, node_id: str, search: LogSearch
) -> AsyncGenerator[list[FoundLine]]:
    """Yield the results of a search on one node.

    Raises:
        SwarmError: some or all of them are missing.
    """
    backend, buffer = container_backend_of(request), bytearray()
    if node_id == backend.node_id and backend.kept_logs is not None:
        pieces = backend.kept_logs.search(search, identify_caller(request[CALL]))
    elif (node := get_whole_view(request).nodes.get(NodeID(node_id))) is not None:
        body = msgspec.json.encode(search)
        pieces = stream_response(request, node, LOCAL_LINES_PATH, body, rights=ADMINISTRATOR)
    else:
        raise UnavailableError("it is no longer in the swarm")
    async with aclosing(pieces):
        async for piece in pieces:
            buffer += piece
            for batch in take_batches(buffer):
                if not all(0 <= line.task < len(search.tasks) for line in batch.lines):
                    raise UnavailableError("it has sent the lines of another task")
                yield batch.lines
                if batch.problem:
                    raise UnavailableError(batch.problem)
                if batch.is_last:
                    return
                await asyncio.sleep(0)  # Nothing else here waits while results arrive quickly.
    raise UnavailableError("its search was interrupted")
