"""Connects the leader with the copies of any node, its own included."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from engine.http.requests import replication_backend_of
from engine.nodes.relay.nodelinks import NodeLinks, Serve, accept_leader
from proto.volumes.replication.wire import NODE_PATH

if TYPE_CHECKING:
    from manager.controllers.host import Manager
    from manager.replication.observations import Observations


class ReplicationNodeLinks(NodeLinks):
    """Implements `manager.controllers.host.ReplicationLinks`."""

    def __init__(self, serve: Serve, find_manager: Callable[[], Manager | None]) -> None:
        """Serve this node's end with `serve`, and use its manager while it has one."""
        super().__init__(NODE_PATH, serve, find_manager)
        self.observations: Observations | None = None


async def serve_leader(request: web.Request) -> web.StreamResponse:
    """Turn a manager's request into a connection; see `worker.replication.messages`."""
    return await accept_leader(request, replication_backend_of(request).replication_links.serve)
