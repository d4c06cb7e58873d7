"""Serves clients of managers that ask for the containers of tasks on this node.

A manager relays their connections. They get the same answers as on the node's own socket, but only
on the routes that run on a task's node, and only for containers of tasks. The manager writes the
first request of a connection and vouches for its caller. Whatever follows comes from the client, so
a connection serves no second request. With a mandate (`engine.nodes.resources`), that request may
also be for the node's volumes and standalone containers.
"""

from __future__ import annotations

import asyncio
import socket
import weakref
from collections.abc import Callable
from http import HTTPStatus

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from aiohttp.web_protocol import RequestHandler

from engine.gate.call import CALL, MANDATE_HEADER, is_relayed
from engine.gate.entrances import ENTRANCE
from engine.gate.route import Audience
from engine.http.requests import container_backend_of
from engine.http.transport.serverlog import SERVER_LOGGER
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal
from proto.errors import DeniedError, NotFoundError, UnavailableError

SHUTDOWN_SECONDS_MAX = 1.0
_HEADER_BYTES_MAX = 2 * 1024 * 1024  # A mandate has the caller's grants.


class RelayListener:
    """Serves the API on connections that others have accepted. It begins with the first one."""

    def __init__(self, make: Callable[[], web.Application]) -> None:
        """Keep `make`, which makes the application."""
        self._make = make
        self._runner: web.AppRunner | None = None
        self._begun = asyncio.Lock()
        self._used: weakref.WeakSet[asyncio.Transport] = weakref.WeakSet()
        self._answering: dict[RequestHandler, asyncio.Task[object]] = {}

    async def accept(self, connected: socket.socket) -> Callable[[], None]:
        """Answer one request on a connected socket, and then close it.

        Returns:
            A function that ends the request and everything that it has begun, such as a command.
        """
        async with self._begun:
            if self._runner is None:
                self._runner = await self._started()
        make_protocol = self._runner.server
        if make_protocol is None:
            connected.close()
            raise UnavailableError("this node's daemon is stopping")
        loop = asyncio.get_running_loop()
        _, protocol = await loop.connect_accepted_socket(make_protocol, connected)

        def end() -> None:
            answering = self._answering.get(protocol)
            if answering is not None:
                answering.cancel()
            protocol.force_close()

        return end

    async def _started(self) -> web.AppRunner:
        app = self._make()
        app[ENTRANCE].admit = self._only_tasks()
        app.on_response_prepare.append(_close_afterwards)
        runner = web.AppRunner(
            app,
            access_log=None,
            logger=SERVER_LOGGER,
            handler_cancellation=True,
            auto_decompress=False,  # As in the Engine: whoever takes archives unpacks them.
            max_field_size=_HEADER_BYTES_MAX,
            shutdown_timeout=SHUTDOWN_SECONDS_MAX,
        )
        await runner.setup()
        return runner

    def _only_tasks(self) -> Middleware:
        @web.middleware
        async def only_tasks(request: web.Request, handler: Handler) -> web.StreamResponse:
            """Refuse what managers do not relay, and containers that belong to no task."""
            if request.transport is None or request.transport in self._used:
                raise DeniedError("a relayed connection serves only one request")
            self._used.add(request.transport)
            call = request[CALL]
            # Requests of the image store name no caller.
            call.principal = Principal("node", name="manager")
            if PRINCIPAL_HEADER in request.headers:
                call.accept_voucher(request.headers[PRINCIPAL_HEADER])
            if MANDATE_HEADER in request.headers:
                from engine.nodes.resources.receiving import accept_mandate  # noqa: PLC0415 -- only then

                accept_mandate(request, request.headers[MANDATE_HEADER])
            else:
                _check_for_task(request)
            task = asyncio.current_task()
            assert task is not None
            self._answering[request.protocol] = task
            try:
                return await handler(request)
            finally:
                del self._answering[request.protocol]

        return only_tasks

    async def close(self) -> None:
        """End all requests."""
        if self._runner is not None:
            await self._runner.cleanup()


def _check_for_task(request: web.Request) -> None:
    from engine.build.handover import RELAY_PATH  # noqa: PLC0415 -- late
    from engine.routes.containers.containers import found_container  # noqa: PLC0415 -- late
    from proto.volumes.backupwire import NODE_PATH  # noqa: PLC0415 -- late
    from proto.volumes.replication.wire import NODE_PATH as REPLICATION_PATH  # noqa: PLC0415 -- late
    from proto.volumes.volumereports import NODE_PATH as VOLUMES_PATH  # noqa: PLC0415 -- late

    route, paths = request[CALL].route, {RELAY_PATH, NODE_PATH, REPLICATION_PATH, VOLUMES_PATH}
    is_for_nodes = route is not None and route.audience is Audience.NODES
    is_for_manager = route is not None and route.path in paths
    if not (is_for_nodes or is_for_manager or is_relayed(request)):
        raise DeniedError("other nodes may only access task containers on this port")
    name = request.match_info.get("name")
    if name is not None and not found_container(container_backend_of(request), name).task_id:
        raise NotFoundError("container", name, f"No such container: {name}")


async def _close_afterwards(_request: web.Request, response: web.StreamResponse) -> None:
    """Close the connection after the answer: the next one may be for another node."""
    response.force_close()
    if response.status != HTTPStatus.SWITCHING_PROTOCOLS:
        response.headers["Connection"] = "close"
