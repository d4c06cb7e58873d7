"""Serves the API to tasks, with the rights of their service accounts."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable
from typing import override

from aiohttp import web
from aiohttp.typedefs import Handler
from aiohttp.web_protocol import RequestHandler

from engine.gate.call import CALL
from engine.gate.entrances import ENTRANCE, reject_voucher
from engine.http.requests import BACKEND, PEERS
from engine.http.transport.handedon import HandedOn
from engine.http.transport.idle import IdleGuard
from engine.http.transport.serverlog import SERVER_LOGGER
from engine.interfaces.principal import Principal
from engine.nodes.forwarding.quorum import RECHECK_SECONDS, STREAM_SECONDS_MAX, confirm_quorum
from engine.server.listeners import HEAD_SECONDS_MAX, KEEPALIVE_SECONDS_MAX, LINE_BYTES_MAX
from manager.access.resolve import task_account
from manager.store import View
from proto.errors import DeniedError, SwarmError, TooManyRequestsError, UnavailableError
from proto.ids import NodeID, TaskID
from proto.text import printable

CONNECTIONS_MAX = 256
"""How many connections of tasks a manager serves. Other callers keep half of the API port."""
ACCOUNT_CONNECTIONS_MAX = 128
"""How many of these may be for one service account."""
NODE_CONNECTIONS_MAX = 192
"""And from one node, whose own connections count for the same limit in the firewall."""

_SHUTDOWN_SECONDS_MAX = 1.0


def task_principal(view: View, node_id: NodeID, task_id: TaskID) -> Principal:
    """Return the caller for a connection that a node has accepted from a task.

    Raises:
        DeniedError: the task is not one that this node should run with a service account.
    """
    task = view.tasks.get(task_id)
    if task is None or task.node_id != node_id or view.nodes.get(node_id) is None:
        raise DeniedError(f"task {printable(task_id)} is not assigned to node {node_id}")
    account = view.accounts.get(task_account(view, task_id))
    if account is None:
        raise DeniedError(f"task {task_id} has been shut down, or has no service account")
    return Principal("user", account.id, account.name, f"task:{task_id}", f"task:{task_id}")


class _Connection(HandedOn):
    """Passes a connection's events on to aiohttp, and reports its end."""

    def __init__(self, handler: RequestHandler, principal: Principal) -> None:
        super().__init__(handler)
        self.principal = principal
        self.ended = asyncio.Event()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.handler.connection_lost(exc)
        self.ended.set()


class TaskApi:
    """A manager's listener for connections that others have accepted from tasks."""

    def __init__(self, app: web.Application, view: Callable[[], View | None]) -> None:
        """Serve `app`; `view` returns the cluster's state, or None unless this is a manager."""
        self._app = app
        self._view = view
        self._guard = IdleGuard(HEAD_SECONDS_MAX)
        self._connections: dict[RequestHandler, _Connection] = {}
        self._admitted: Counter[str] = Counter()
        self._confirming: asyncio.Task[None] | None = None
        self._starting = asyncio.Lock()
        app.middlewares.insert(0, self._guard.middleware())
        app[ENTRANCE].admit = self._admit
        self._runner = web.AppRunner(
            app,
            access_log=None,
            logger=SERVER_LOGGER,
            handler_cancellation=True,
            auto_decompress=False,
            keepalive_timeout=KEEPALIVE_SECONDS_MAX,
            max_line_size=LINE_BYTES_MAX,
            max_field_size=LINE_BYTES_MAX,
            shutdown_timeout=_SHUTDOWN_SECONDS_MAX,
        )

    @contextlib.asynccontextmanager
    async def admitted(self, node_id: NodeID, task_id: TaskID) -> AsyncIterator[Principal]:
        """Check a task by the current state, and count one connection of it during the block.

        Raises:
            DeniedError: see `task_principal`.
            TooManyRequestsError: there are too many connections.
            UnavailableError: this node is not a manager with a quorum.
        """
        await self._confirm()
        view = self._view()
        if view is None:
            raise UnavailableError("this node is no longer a manager")
        principal = task_principal(view, node_id, task_id)
        limits = {
            "tasks": CONNECTIONS_MAX,
            f"account {principal.name}": ACCOUNT_CONNECTIONS_MAX,
            f"node {node_id}": NODE_CONNECTIONS_MAX,
        }
        for whose, limit in limits.items():
            if self._admitted[whose] >= limit:
                raise TooManyRequestsError(
                    f"this manager already serves {limit} API connections of {whose}: close some"
                )
        counted = Counter(limits.keys())
        self._admitted += counted
        try:
            yield principal
        finally:
            self._admitted -= counted

    async def serve(self, principal: Principal, connected: socket.socket) -> None:
        """Answer the requests on a socket until the connection ends; the caller closes it."""
        async with self._starting:
            if self._runner.server is None:
                await self._runner.setup()
        assert self._runner.server is not None
        connection = _Connection(self._runner.server(), principal)
        self._connections[connection.handler] = connection
        self._guard.watch(connection.handler)
        if self._confirming is None or self._confirming.done():
            self._confirming = asyncio.create_task(self._keep_confirming())
        try:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_accepted_socket(lambda: connection, connected.dup())
            try:
                await connection.ended.wait()
            finally:
                transport.abort()
        finally:
            del self._connections[connection.handler]
            self._guard.forget(connection.handler)

    async def close(self) -> None:
        """End all requests."""
        if self._confirming is not None:
            self._confirming.cancel()
            await asyncio.wait([self._confirming])
        self._guard.close()
        if self._runner.server is not None:
            await self._runner.cleanup()

    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        connection = self._connections.get(request.protocol)
        if connection is None:
            raise ConnectionResetError
        request[CALL].principal = connection.principal
        reject_voucher(request)
        await self._confirm()
        return await handler(request)

    async def _confirm(self) -> None:
        backend, peers = self._app[BACKEND], self._app[PEERS]
        if peers is not None and backend.is_manager:
            await confirm_quorum(backend, peers, lost_seconds=STREAM_SECONDS_MAX)
        backend.control()  # This raises on a node that was demoted.

    async def _keep_confirming(self) -> None:
        """End the connections that outlast the quorum; return when none is open."""
        while connections := list(self._connections.values()):
            try:
                await self._confirm()
            except SwarmError:
                for connection in connections:
                    connection.ended.set()
            await asyncio.sleep(RECHECK_SECONDS)
