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
from collections.abc import AsyncIterator

import aiohttp
import structlog
from aiohttp import web
from aiohttp.client_proto import ResponseHandler
from aiohttp.typedefs import Handler
from typing_extensions import override

from engine.commands import container_of_command
from engine.relaylistener import is_relayed
from engine.requests import (
    CALLER,
    PEERS,
    STALE,
    STREAMS,
    backend_of,
    body_bytes,
)
from engine.takeover import Answered, detached
from engine.uploads import upload_of
from nodeport.relay.api import NodeConnection
from proto.errors import NotFoundError, UnavailableError
from proto.objects import Task

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ANSWER_BYTES_MAX = 1 << 20
"""How long the answer to an upload may be. Those of honest nodes are empty, or name an error."""

_NO_LIMIT = aiohttp.ClientTimeout(total=None)
_SENT_HEADERS = (
    "Accept", "Connection", "Content-Type", "Upgrade", "Sec-WebSocket-Key", "Sec-WebSocket-Version",
)  # fmt: skip


@web.middleware
async def sent_to_node(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Relay a request for a container that this node does not have, if it is that of a task."""
    try:
        return await handler(request)
    except NotFoundError as error:
        if error.kind not in {"container", "exec instance"} or not _may_be_relayed(request):
            raise
        task = await _task_of(request)
        if task is None:
            raise
    if request.method == "PUT":
        return await _upload(request, task)
    return await _converse(request, task)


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


async def _converse(request: web.Request, task: Task) -> web.StreamResponse:
    """Send a request to a node, and connect the client with it."""
    body = await body_bytes(request)
    headers = {name: request.headers[name] for name in _SENT_HEADERS if name in request.headers}
    headers |= {"Host": "swarm", "Content-Length": str(len(body))}
    lines = [f"{request.method} {request.rel_url.raw_path_qs} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    head = "\r\n".join([*lines, "", ""]).encode()
    connection = await backend_of(request).connect_node(task)
    with request.app[STREAMS].held():
        async with detached(request) as (client, rest):
            try:
                await connection.relay(client, head + body + rest)
            except UnavailableError as error:
                log.info("relay_failed", path=request.path, reason=error.message)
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


async def _whole(content: aiohttp.StreamReader) -> bytes:
    """Read an answer, which is short unless the node is hostile."""
    try:
        await content.readexactly(ANSWER_BYTES_MAX)
    except asyncio.IncompleteReadError as ended:
        return ended.partial
    raise UnavailableError("the response from the task's node is too long")


class _Connected(aiohttp.BaseConnector):
    """Uses one socket that is connected already."""

    def __init__(self, connected: socket.socket) -> None:
        super().__init__(force_close=True)
        self._connected = connected

    @override
    async def _create_connection(self, *_: object) -> ResponseHandler:
        loop = asyncio.get_running_loop()
        connected = await loop.create_unix_connection(self._factory, sock=self._connected)
        return connected[1]


async def _upload(request: web.Request, task: Task) -> web.StreamResponse:
    """Send a request whose body may have any size, and return the node's answer.

    The node may answer before it has everything, for example as its disk is full.
    """
    connection = await backend_of(request).connect_node(task)
    return await put(connection, request.rel_url.raw_path_qs, upload_of(request))


async def put(connection: NodeConnection, path: str, body: AsyncIterator[bytes]) -> web.Response:
    """Send a PUT request to a node, and return its answer.

    Raises:
        UnavailableError: the connection broke, or the answer has no end.
    """
    own, relayed = socket.socketpair()
    relayed.setblocking(False)
    with relayed:
        relaying = asyncio.create_task(connection.relay(relayed, b""))
        # Without this, the answer of a node that is gone would be waited for without end.
        relaying.add_done_callback(lambda _: relayed.shutdown(socket.SHUT_RDWR))
        try:
            async with (
                aiohttp.ClientSession(connector=_Connected(own), timeout=_NO_LIMIT) as session,
                session.put(f"http://swarm{path}", data=body) as answer,
            ):
                return web.Response(
                    status=answer.status,
                    body=await _whole(answer.content),
                    content_type=answer.content_type,
                )
        except aiohttp.ClientError as error:
            raise UnavailableError("lost the connection to the task's node") from error
        finally:
            relaying.cancel()
            await asyncio.gather(relaying, return_exceptions=True)
