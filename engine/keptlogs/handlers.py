"""The handlers of /logs/v1: the list of tasks with a log, and a node's side of a search."""

from __future__ import annotations

from collections import Counter
from functools import partial

import msgspec
from aiohttp import web

from engine.fairness.admission import identify_caller
from engine.gate.call import CALL
from engine.gate.visibility import visibility_of
from engine.http.requests import STREAMS, body_bytes, container_backend_of, json_response
from engine.keptlogs.nodes import describe_problem, get_whole_view
from engine.keptlogs.scope import describe_service, find_scope
from gotext.timestamps import rfc3339_nano
from proto.errors import InvalidError, UnavailableError
from proto.ids import TaskID
from proto.sessions.keptlogs import LoggedTask, LogSearch, WireLoggedTask, WireLoggedTasks
from proto.text import quoted, whole_number
from worker.keptlogs.keeper import KeptLogs

_LIMIT_DEFAULT = 100


def _get_logs(request: web.Request) -> KeptLogs:
    if (logs := container_backend_of(request).kept_logs) is None:
        raise UnavailableError("this daemon keeps no logs")
    return logs


async def list_local(request: web.Request) -> web.StreamResponse:
    """List this node's logs of a service or stack."""
    service, stack = request.query.get("service", ""), request.query.get("stack", "")
    return json_response(await _get_logs(request).list_tasks(service, stack))


async def search_local(request: web.Request) -> web.StreamResponse:
    """Stream the results of a search on this node."""
    try:
        search = msgspec.json.decode(await body_bytes(request), type=LogSearch)
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidError(f"invalid search: {error}") from None
    pieces = _get_logs(request).search(search, identify_caller(request[CALL]))
    return await request.app[STREAMS].send(request, web.StreamResponse(), pieces)


def _describe(task: LoggedTask, *, is_removed: bool) -> WireLoggedTask:
    return WireLoggedTask(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_name,
        slot=task.origin.slot,
        node_id=task.node_id,
        started_at=rfc3339_nano(task.started_ns),
        finished_at=rfc3339_nano(task.finished_ns) if task.finished_ns else "",
        exit_code=task.exit_code,
        removed=is_removed,
        size=task.size_bytes,
    )


async def list_tasks(request: web.Request) -> web.StreamResponse:
    """List the tasks of a service or stack whose logs the caller may read."""
    service, stack = request.query.get("service", ""), request.query.get("stack", "")
    if bool(service) == bool(stack):
        raise InvalidError("name either a service or a stack, in the parameter of that name")
    text = request.query.get("limit", "")
    if (limit := whole_number(text) if text else _LIMIT_DEFAULT) is None:
        raise InvalidError(f"invalid value {quoted(text)} for limit: use a number of tasks")
    inventory = (await find_scope(request, service=service, stack=stack)).inventory
    view, counts, rows = get_whole_view(request), Counter[str](), []
    visible = visibility_of(request).rows(inventory.tasks, partial(describe_service, view))
    for task in sorted(visible, key=lambda task: -task.started_ns):
        if task.is_readable and counts[task.service_name] < limit:
            counts[task.service_name] += 1
            rows.append(_describe(task, is_removed=TaskID(task.id) not in view.tasks))
    warnings = {describe_problem(request, *pair) for pair in inventory.silent.items()}
    return json_response(WireLoggedTasks(rows, sorted(warnings)))
