"""The ways from this node to the image store on others: managers, the leader, and any node."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import lru_cache, partial

import msgspec
import structlog

from manager.controllers.host import Identity, Manager, NodeParts
from pki.contexts import client_context
from pki.identity import MANAGER_ROLE, Credentials, full_name
from proto.errors import UnavailableError, reason_of
from proto.ids import NodeID
from proto.images.imagestore import StoreChange
from proto.parsing.address import api_port_address
from proto.sessions.managers import ManagerPeer
from proto.system.machine import create_socket_pair
from worker.images.blobs.transfer import Peer, read_all, request, tcp_connection

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LEADER_SECONDS_MAX = 10.0
"""How long a change waits for a leader, unless the majority is known to be lost."""

NO_QUORUM = "the managers have no quorum"
_RETRY_SECONDS = 0.05
_ATTEMPT_SECONDS_MAX = 3.0


@lru_cache(1)
def _context_of(credentials: Credentials) -> ssl.SSLContext:
    return client_context(credentials.roots_pem.decode("ascii"), credentials)


class Peers:
    """Finds the other nodes of the cluster."""

    def __init__(self, parts: NodeParts, rng: random.Random) -> None:
        """Use the node's identity, certificate and known managers."""
        self._parts = parts
        self._rng = rng

    @property
    def me(self) -> Identity:
        """This node's identity.

        Raises:
            UnavailableError: it has left its swarm, or its keys are locked.
        """
        identity = self._parts.life.identity
        if identity is None or self._parts.certificate.credentials is None:
            raise UnavailableError("this node is not an active member of a swarm")
        return identity

    def _manager(self, peer: ManagerPeer) -> Peer:
        address, cluster_id = api_port_address(peer.address), self.me.cluster_id
        name = full_name(peer.node_id, MANAGER_ROLE, cluster_id) if peer.node_id else MANAGER_ROLE
        tls = _context_of(self._parts.certificate.source())
        return Peer(f"manager {address}", partial(tcp_connection, address), tls, name)

    def managers(self, is_preferred: Callable[[NodeID], bool] = bool) -> list[Peer]:
        """Return the other managers, in random order so that they share the load."""
        manager, own_id = self._parts.managing.manager, self.me.node_id
        known = manager.peers(has_learners=True) if manager else self._parts.link.remotes.peers()
        others = [peer for peer in known if peer.node_id != own_id]
        self._rng.shuffle(others)
        others.sort(key=lambda peer: not is_preferred(peer.node_id))
        return [self._manager(peer) for peer in others]

    def node(self, manager: Manager, node_id: NodeID) -> Peer:
        """Return any other node. Workers do not listen, so it is asked to connect with this one."""
        row = manager.store.view().nodes.get(node_id)
        return Peer(f"node {row.name if row else node_id}", partial(_relayed, manager, node_id))

    async def tell_leader(self, manager: Manager, change: StoreChange) -> int:
        """Have the leader store a change; see `ImageControl.apply`.

        Raises:
            UnavailableError: there is no leader. The change may have been stored nevertheless.
        """
        apply = partial(manager.control.images.apply, self.me.node_id, change)
        return await self.ask_leader(manager, "/changes", msgspec.msgpack.encode(change), apply)

    async def ask_leader(
        self, manager: Manager, path: str, body: bytes, apply: Callable[[], Awaitable[int]]
    ) -> int:
        """Send a repeatable request to the leader; if that is this manager, call `apply`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + LEADER_SECONDS_MAX
        while not manager.is_majority_lost and loop.time() < deadline:
            try:
                async with asyncio.timeout(_ATTEMPT_SECONDS_MAX):
                    return await (
                        apply() if manager.store.term else self._send(manager, path, body)
                    )
            except (UnavailableError, TimeoutError) as error:
                log.debug("image_change_repeated", error=reason_of(error))
                await asyncio.sleep(_RETRY_SECONDS)
        reason = manager.raft.disk_fault or "no leader has responded"
        raise UnavailableError(NO_QUORUM if manager.is_majority_lost else reason)

    async def _send(self, manager: Manager, path: str, body: bytes) -> int:
        leader = ManagerPeer(manager.leader_node_id(), manager.leader_node_port())
        if not leader.address or leader.node_id == self.me.node_id:
            raise UnavailableError("there is no leader")
        return int(await request(self._manager(leader), "POST", path, read_all, body))


@contextlib.asynccontextmanager
async def _relayed(manager: Manager, node_id: NodeID) -> AsyncIterator[socket.socket]:
    """Provide a socket whose other end is a node's API."""
    if manager.connector is None:
        raise UnavailableError("it is no longer in the swarm")
    connection = await manager.connector.connect_node(node_id)
    own, other = create_socket_pair()
    other.setblocking(False)

    async def carry() -> None:
        with other:
            try:
                await connection.relay(other, b"")
            except UnavailableError as error:
                log.info("relay_failed", node_id=node_id, reason=error.message)

    with own:
        carrying = asyncio.create_task(carry())
        try:
            yield own
        except BaseException:
            carrying.cancel()
            raise
        finally:
            own.close()
            await asyncio.gather(carrying, return_exceptions=True)
