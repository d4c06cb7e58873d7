"""Takes the connections of this node's tasks to a manager's API: its own, or another's."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from collections.abc import Callable

import structlog
from aiohttp import web

from engine.interfaces.principal import Principal
from engine.server.taskapi.server import TaskApi
from engine.server.taskapi.tunnel import Tunnel, refuse
from manager.controllers.host import NodeParts
from manager.controllers.images.peers import Peers
from manager.store import View
from proto.errors import DeniedError, SwarmError, UnavailableError, reason_of
from proto.ids import TaskID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

OPEN_SECONDS_MAX = 6.0
"""How long a manager may take to accept a tunnel, before the next one is tried."""


class TaskCalls:
    """Serves the connections to the API sockets of this node's tasks."""

    def __init__(
        self,
        parts: NodeParts,
        view: Callable[[], View | None],
        make_app: Callable[[], web.Application],
        rng: random.Random,
    ) -> None:
        """Use the node's parts; `make_app` makes a manager's application when that is needed."""
        self._view = view
        self._make_app = make_app
        self._peers = Peers(parts, rng)
        self._api: TaskApi | None = None
        # Exec IDs and standalone containers belong to one manager, so this node stays with it.
        self._preferred = ""

    def api(self) -> TaskApi:
        """Return this manager's listener for tasks, also for those of workers."""
        if self._api is None:
            self._api = TaskApi(self._make_app(), self._view)
        return self._api

    async def serve(self, task_id: TaskID, client: socket.socket) -> None:
        """Serve a connection until it ends; if no manager takes it, the client gets the reason."""
        try:
            if self._view() is None:
                await self._tunnel(task_id, client)
                return
            async with self.api().admitted(self._peers.me.node_id, task_id) as principal:
                await self.api().serve(principal, client)
        except SwarmError as error:
            log.debug("task_connection_refused", task_id=task_id, reason=error.message)
            await refuse(client, error)

    async def serve_account(self, account_id: str, credential: str, client: socket.socket) -> None:
        """Serve a connection of this manager's own child; the gate checks the credential."""
        view = self._view()
        account = None if view is None else view.accounts.get(account_id)
        name = account_id if account is None else account.name
        await self.api().serve(Principal("user", account_id, name, credential, credential), client)

    async def _tunnel(self, task_id: TaskID, client: socket.socket) -> None:
        reasons = []
        managers = self._peers.managers()
        for manager in sorted(managers, key=lambda peer: peer.server_name != self._preferred):
            assert manager.tls is not None
            async with contextlib.AsyncExitStack() as stack:
                try:
                    async with asyncio.timeout(OPEN_SECONDS_MAX):
                        connected = await stack.enter_async_context(manager.connect())
                        tunnel = Tunnel(connected, manager.tls, manager.server_name)
                        await tunnel.open(task_id)
                except DeniedError:
                    raise
                except (SwarmError, OSError) as error:
                    reasons.append(f"{manager.name}: {reason_of(error)}")
                    continue
                self._preferred = manager.server_name
                await tunnel.carry(client)
                return
        raise UnavailableError(
            f"no manager serves this task's API socket: {'; '.join(reasons) or 'none is known'}"
        )

    async def close(self) -> None:
        """End all requests."""
        if self._api is not None:
            await self._api.close()
