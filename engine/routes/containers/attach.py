"""The route /containers/{name}/attach: a client reads and writes a container's own streams."""

from __future__ import annotations

import msgspec
import structlog
from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.route import Place, Route, on_any_node
from engine.http.requests import STREAMS, body_bytes, container_backend_of, flag
from engine.http.terminals.consoles import ConsoleStreams, while_connected
from engine.http.terminals.detachkeys import parse_keys
from engine.http.transport.frames import MULTIPLEXED_TYPE, RAW_TYPE, frame
from engine.http.transport.takeover import Answered, Conversation, taken_over
from engine.http.transport.websocket import opened
from engine.routes.containers.containers import CONTAINER, check_entry, found_container
from proto.errors import ConflictError, SwarmError
from proto.sessions.logs import LogOptions
from proto.system.waiting import closing
from worker.task.summary import ContainerSummary

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


async def attach(request: web.Request) -> web.StreamResponse:
    """Connect a client with a container, which may be started later."""
    container = _attachable(request)
    is_terminal = container.has_terminal
    await body_bytes(request)
    with request.app[STREAMS].held():
        async with taken_over(request, RAW_TYPE if is_terminal else MULTIPLEXED_TYPE) as user:
            await _converse(request, container, user, has_headers=not is_terminal)
    return Answered()


async def attach_by_websocket(request: web.Request) -> web.StreamResponse:
    """Do the same for a browser; nothing says then which stream output is from, as in Docker."""
    container = _attachable(request)
    with request.app[STREAMS].held():
        websocket, talk = await opened(request)
        async with talk as user:
            await _converse(request, container, user, has_headers=False)
    return websocket


def _attachable(request: web.Request) -> ContainerSummary:
    container = found_container(container_backend_of(request), request.match_info["name"])
    if container.task_id and container.state != "running":
        raise ConflictError(f"container {container.id} is not running")
    if container.state == "paused":
        raise ConflictError(
            f"Container {container.id} is paused, unpause the container before attach."
        )
    parse_keys(request.query.get("detachKeys", ""))  # It refuses unknown ones before the answer.
    return container


async def _converse(
    request: web.Request, container: ContainerSummary, user: Conversation, *, has_headers: bool
) -> None:
    """Connect a client, whose request was answered, until the container or the client ends it."""
    try:
        if flag(request, "logs"):
            await _replay(request, container, user, has_headers=has_headers)
        if not flag(request, "stream"):
            return
        console = await while_connected(user, container_backend_of(request).attach(container))
        if console is None:
            return
        try:
            await ConsoleStreams(
                console,
                user,
                outputs={name for name in ("stdout", "stderr") if flag(request, name)},
                has_input=flag(request, "stdin"),
                is_terminal=container.has_terminal,
                detach_keys=parse_keys(request.query.get("detachKeys", "")),
                has_headers=has_headers,
            ).until_over()
        finally:
            console.close()
    except SwarmError as error:
        # The request that was to start the container has the reason.
        log.debug("attach_ended", container_id=container.id, reason=error.message)


async def _replay(
    request: web.Request, container: ContainerSummary, user: Conversation, *, has_headers: bool
) -> None:
    """Send what the container has written so far."""
    options = LogOptions(stdout=flag(request, "stdout"), stderr=flag(request, "stderr"))
    async with closing(container_backend_of(request).container_logs(container, options)) as records:
        async for record in records:
            data = record.data
            await user.begun()
            user.output.write(frame(record.stream, data) if has_headers else data)
            await user.output.drain()


async def _check_input(request: web.Request, container: Resource, _body: object) -> None:
    if flag(request, "stdin"):
        await check_entry(request, container)


_ATTACHED = msgspec.structs.replace(CONTAINER, check=_check_input)


ROUTES = on_any_node(
    Route(
        "POST",
        "/containers/{name:.+}/attach",
        attach,
        "container.attach",
        _ATTACHED,
        place=Place.TASK_NODE,
        is_stream=True,
    ),
    Route(
        "GET",
        "/containers/{name:.+}/attach/ws",
        attach_by_websocket,
        "container.attach",
        _ATTACHED,
        place=Place.TASK_NODE,
        is_audited=True,
        is_stream=True,
    ),
)
