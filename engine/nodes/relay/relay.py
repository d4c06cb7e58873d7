"""Relays requests for the containers of tasks on other nodes to these nodes.

From such a request on, the client's connection is one with the API of the task's node. So commands
with a terminal, logs that are followed and archives work as they do there, and whoever reads slowly
makes the container wait and nobody else.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from collections.abc import Mapping
from http import HTTPStatus

import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.audit.trail import AUDIT
from engine.fairness.admission import count_stream
from engine.gate.authorize import check_objects
from engine.gate.call import CALL, declared, is_relayed
from engine.gate.policy import Resource
from engine.gate.uploads import upload_of
from engine.http.requests import (
    CALLER,
    PEERS,
    STALE,
    STREAMS,
    backend_of,
    body_bytes,
    once_per_request,
    relay_backend_of,
)
from engine.http.terminals.commands import container_of_command
from engine.http.transport.takeover import Answered, detached, keeping_early_input
from engine.http.transport.websocket import PROTOCOL, offers_protocol
from engine.nodes.relay.relayupload import ANSWER_BYTES_MAX, put
from nodeport.relay.api import NodeConnection
from proto.errors import NotFoundError, UnavailableError
from proto.ids import container_id_of
from proto.objects import Task, ownership_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

__all__ = ["ANSWER_BYTES_MAX", "put", "relayed_to", "sent_to_node", "task_elsewhere"]

_SENT_HEADERS = (
    "Accept", "Connection", "Content-Type", "Upgrade", "Sec-WebSocket-Key", "Sec-WebSocket-Version",
)  # fmt: skip


@web.middleware
async def sent_to_node(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Relay a request for the container of another node's task; pass all others to the handler."""
    task = await task_elsewhere(request)
    if task is None:
        return await handler(request)
    call, route = request[CALL], declared(request)
    if call.is_restricted:
        await check_objects(request, route, call.resource)
    count_stream(request)
    return await relayed_to(request, await relay_backend_of(request).connect_node(task))


async def relayed_to(
    request: web.Request, connection: NodeConnection, more: Mapping[str, str] = {}
) -> web.StreamResponse:
    """Let a node answer a request, which gets the caller's voucher and `more` headers."""
    call, path = request[CALL], request.rel_url.raw_path_qs
    vouching = {**call.voucher(backend_of(request).node_id), **more}
    if declared(request).body.is_streamed:
        # The node may answer before it has everything, for example as its disk is full.
        return await put(connection, path, upload_of(request), vouching)
    body = await body_bytes(request)
    headers = {name: request.headers[name] for name in _SENT_HEADERS if name in request.headers}
    if call.is_concealed or (call.is_browser and "Sec-WebSocket-Key" not in headers):
        from engine.nodes.relay.client import send_request  # noqa: PLC0415 -- loads h11
        from engine.nodes.relay.relayresponse import passed_back  # noqa: PLC0415 -- loads h11

        async with send_request(
            connection, request.method, path, headers | vouching, body
        ) as answer:
            return await passed_back(request, answer)
    return await _converse(request, connection, headers | vouching, body)


@once_per_request
async def task_elsewhere(request: web.Request) -> Task | None:
    """Return the task to whose node a request is relayed, and note its container for the gate."""
    if not _may_be_relayed(request):
        return None
    target = declared(request).resource
    assert target.lookup is not None
    with contextlib.suppress(NotFoundError):
        await target.lookup(request, *target.references(request, None))
        return None  # This node has such a container.
    task = await _task_of(request)
    if task is not None:
        tasks = backend_of(request).control().tasks
        spec = tasks.spec_of(task).task
        request[CALL].resource = Resource(
            *("container", container_id_of(task.id), tasks.name(task), spec.container.labels),
            collection=ownership_of(spec).collection,
        )
    return task


def _may_be_relayed(request: web.Request) -> bool:
    """Tell whether a request comes from a client of this manager, and not from another node."""
    is_own = request.app[PEERS] is not None and CALLER not in request and not request.get(STALE)
    return is_own and is_relayed(request) and backend_of(request).is_manager


async def _task_of(request: web.Request) -> Task | None:
    """Return the task on another node whose container a request names."""
    backend = backend_of(request)
    names = request.match_info
    name = names["name"].removeprefix("/") if "name" in names else container_of_command(names["id"])
    tasks = backend.control().tasks
    found = tasks.of_known_container(name) or await asyncio.to_thread(tasks.of_container, name)
    if found is None or not found.node_id:
        # A new task may not be known here yet.
        await backend.read_barrier()
        found = await asyncio.to_thread(backend.control().tasks.of_container, name)
    is_elsewhere = found is not None and found.node_id not in {"", backend.node_id}
    return found if is_elsewhere else None


async def _converse(
    request: web.Request, connection: NodeConnection, headers: dict[str, str], body: bytes
) -> web.StreamResponse:
    """Send a request to a node, and connect the client with it."""
    from engine.nodes.relay.messages import encode_request, parse_status  # noqa: PLC0415 -- loads h11

    call = request[CALL]
    if offers_protocol(request):
        headers["Sec-WebSocket-Protocol"] = PROTOCOL  # A node must not get the CSRF token.
    first = keeping_early_input(
        encode_request(request.method, request.rel_url.raw_path_qs, headers, body)
    )

    def note_status(answer: bytes) -> None:
        call.status, trail = parse_status(answer), request.app[AUDIT]
        # No stream follows these, but the connection may stay open after the client's next request.
        if trail is not None and call.status > HTTPStatus.OK:
            trail.end(request, call, None)

    with request.app[STREAMS].held():
        async with detached(request) as (client, rest):
            try:
                await connection.relay(client, first + rest, note_status)
            except UnavailableError as error:
                log.info("relay_failed", path=request.path, reason=error.message)
                call.status = error.http_status
                await _refuse(client, error)
            finally:
                client.close()
    return Answered()


async def _refuse(client: socket.socket, error: UnavailableError) -> None:
    """Answer a client whose connection aiohttp does not have any more."""
    body = json.dumps({"message": error.message}).encode()
    head = f"HTTP/1.1 {error.http_status} Unavailable\r\nContent-Type: application/json\r\n"
    head += f"Connection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    with contextlib.suppress(ConnectionError):
        await asyncio.get_running_loop().sock_sendall(client, head.encode() + body)
