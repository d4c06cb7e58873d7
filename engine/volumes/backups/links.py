"""Connects the leader's backups with the volumes of any node, its own included."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from engine.http.requests import backup_backend_of
from engine.nodes.relay.nodelinks import NodeLinks, accept_leader
from pki.identity import Credentials
from proto.volumes.backupwire import NODE_PATH
from worker.backups.service import VolumeBackups

if TYPE_CHECKING:
    from manager.controllers.host import Manager


class BackupNodeLinks(NodeLinks):
    """Implements `manager.controllers.host.BackupLinks`."""

    def __init__(
        self,
        volumes: VolumeBackups,
        find_manager: Callable[[], Manager | None],
        find_credentials: Callable[[], Credentials],
    ) -> None:
        """Use this node's volumes, and its manager while it has one."""
        super().__init__(NODE_PATH, volumes.serve, find_manager)
        self._find_credentials = find_credentials

    def credentials(self) -> Credentials:
        """Return this node's certificate and key."""
        return self._find_credentials()


async def serve_leader(request: web.Request) -> web.StreamResponse:
    """Turn a manager's connection into one for an order; see `worker.backups.messages`."""
    return await accept_leader(request, backup_backend_of(request).backup_links.serve)
