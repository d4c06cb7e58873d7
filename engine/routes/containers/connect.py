"""The route /containers/{name}/connect: a client's connection to a port inside of a container.

Docker's Engine does not have it; `swarm port-forward` uses it.
"""

from __future__ import annotations

import asyncio
import contextlib

from aiohttp import web

from engine.gate.route import Doc, Place, Route, on_any_node
from engine.http.requests import PACE, STREAMS, body_bytes, container_backend_of
from engine.http.terminals.consoles import while_connected
from engine.http.transport.frames import RAW_TYPE
from engine.http.transport.takeover import Answered, taken_over
from engine.routes.containers.containers import ENTERED, found_container
from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX
from proto.system.pacing import Pace
from proto.text import whole_number

_READ_BYTES = 1 << 16


async def connect(request: web.Request) -> web.StreamResponse:
    """Connect a client with a port, until both sides have closed the connection."""
    backend = container_backend_of(request)
    container = found_container(backend, request.match_info["name"])
    text = request.query.get("port", "")
    port = whole_number(text)
    if not port or port > PORT_MAX:
        raise InvalidError(f"port must be a number from 1 to {PORT_MAX}, not {text!r}")
    await body_bytes(request)
    inside = await backend.connect_inside(container, port)
    reader, writer = await asyncio.open_connection(sock=inside)
    try:
        with request.app[STREAMS].held():
            async with taken_over(request, RAW_TYPE) as user:
                pace = request.app[PACE]
                both = asyncio.gather(
                    _copy(user.input, writer, pace), _copy(reader, user.output, pace)
                )
                with contextlib.suppress(ConnectionError):
                    await while_connected(user, both)
    finally:
        writer.close()
    return Answered()


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter, pace: Pace) -> None:
    while data := await source.read(_READ_BYTES):
        await pace.turn()
        sink.write(data)
        await sink.drain()
    sink.write_eof()


ROUTES = on_any_node(
    Route(
        "POST",
        "/containers/{name:.+}/connect",
        connect,
        "container.port-forward",
        ENTERED,
        place=Place.TASK_NODE,
        audited_query=("port",),
        doc=Doc(
            "Turn the connection into a tunnel to a TCP port of a container.",
            query={"port": "The port in the container."},
            response=RAW_TYPE,
        ),
        is_stream=True,
    ),
)
