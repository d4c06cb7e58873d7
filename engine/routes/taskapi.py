"""The route /tasks/v1/{id}/api, by which a worker passes on a connection to a task's API socket."""

from __future__ import annotations

import asyncio
import contextlib
from http import HTTPStatus

from aiohttp import web

from engine.gate.call import CALL
from engine.gate.route import Audience, Doc, Route
from engine.gate.targets import SWARM
from engine.http.requests import STREAMS, relay_backend_of
from engine.http.transport.frames import RAW_TYPE
from engine.http.transport.takeover import Answered, detached
from proto.errors import DeniedError
from proto.ids import NodeID, TaskID

_SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\n\r\n"


async def tunnel(request: web.Request) -> web.StreamResponse:
    """Serve the API on the rest of the connection, with the rights of the task's account."""
    call = request[CALL]
    if call.principal.kind != "node" or call.via:
        raise DeniedError("only the node that runs a task may connect for it")
    api = relay_backend_of(request).task_api()
    node_id, task_id = NodeID(call.principal.id), TaskID(request.match_info["id"])
    async with api.admitted(node_id, task_id) as principal:
        with request.app[STREAMS].held():
            async with detached(request) as (connected, _):
                with connected, contextlib.suppress(ConnectionError):
                    call.status = HTTPStatus.SWITCHING_PROTOCOLS
                    await asyncio.get_running_loop().sock_sendall(connected, _SWITCHED)
                    await api.serve(principal, connected)
    return Answered()


ROUTES = (
    Route(
        "POST",
        "/tasks/v1/{id}/api",
        tunnel,
        "task.tunnel",
        SWARM,
        audience=Audience.NODES,
        is_audited=False,  # The requests in it are.
        doc=Doc(
            "Turn the connection into one to the API, for a task that runs on the calling node.",
            response=RAW_TYPE,
            status=HTTPStatus.SWITCHING_PROTOCOLS.value,
        ),
        is_stream=True,
    ),
)
