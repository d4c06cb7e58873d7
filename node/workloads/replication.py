"""Gives `worker.replication` the parts of this node. It is loaded with its first copy."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from node.connection.certificate import NodeCertificate
from node.settings.config import DaemonConfig
from node.statemachine.lifecycle import Lifecycle
from node.workloads.resources import NodeResources
from pki import contexts
from pki.identity import NODES, Credentials, read_identity
from proto.clock import Clock
from proto.errors import DeniedError, UnavailableError
from proto.ids import NodeID
from worker.diskspace import MakeRoom, make_no_room
from worker.replication.host import ReplicationHost
from worker.replication.service import Replication
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from manager.store import View


class NodeSecurity:
    """Implements `worker.replication.peers.Security` with the node's present certificate."""

    def __init__(self, find_credentials: Callable[[], Credentials | None]) -> None:
        """Ask for the credentials at each connection; a locked manager has none."""
        self._find_credentials = find_credentials
        self._contexts: dict[bool, tuple[Credentials, ssl.SSLContext]] = {}

    def _require_credentials(self) -> Credentials:
        if (credentials := self._find_credentials()) is None:
            raise UnavailableError("this node has no certificate now")
        return credentials

    def get_context(self, *, is_server: bool) -> ssl.SSLContext:
        """Return a context that verifies the other side's certificate, but not its name."""
        credentials, known = self._require_credentials(), self._contexts.get(is_server)
        if known is not None and known[0] == credentials:
            return known[1]
        if is_server:
            context = contexts.server_context(credentials)
            context.verify_mode = ssl.CERT_REQUIRED
        else:
            context = contexts.client_context(credentials.roots_pem.decode("ascii"), credentials)
            context.check_hostname = False  # The caller compares the node's ID.
        self._contexts[is_server] = credentials, context
        return context

    def identify(self, connection: ssl.SSLObject) -> NodeID:
        """Return the node of this cluster at the other end, or raise `DeniedError`."""
        own = read_identity(self._require_credentials().certificate_pem)
        peer = contexts.peer_identity(connection)
        if peer is None or peer.role not in NODES or peer.cluster_id != own.cluster_id:
            raise DeniedError("the other side is no node of this cluster")
        return peer.node_id


def start_replication(
    config: DaemonConfig,
    life: Lifecycle,
    certificate: NodeCertificate,
    resources: NodeResources,
    clock: Clock,
    *,
    describe_now: Callable[[], Awaitable[None]] | None = None,
    make_room: MakeRoom = make_no_room,
) -> Replication:
    """Take up the node's copies; `describe_now` sends its description to the managers."""

    def find_credentials() -> Credentials | None:
        credentials = certificate.credentials
        return None if credentials is None else credentials.source()

    host = ReplicationHost(
        find_agent=lambda: resources.agent,
        node_id=lambda: NodeID("") if life.identity is None else life.identity.node_id,
        standalone=resources.standalone,
        security=NodeSecurity(find_credentials),
        volumes=VolumeStore(config.worker_dir),
        directories=(config.state_dir, config.run_dir),
        clock=clock,
        make_room=make_room,
    )
    return Replication(host, config.instance.replication_table, describe_now)


async def prepare_absence(
    replication: Replication,
    read_view: Callable[[], View | None],
    node_id: NodeID | None,
    clock: Clock,
    *,
    is_shutdown: bool,
) -> None:
    """Hand volumes over or extend their leases, as the daemon stops. A worker has no view."""
    if (view := read_view()) is None or node_id is None:
        await replication.extend_leases(is_shutdown=is_shutdown)
        return
    from manager.replication import handovers  # noqa: PLC0415 -- only on managers

    def is_needed() -> bool:
        current = read_view()
        return current is not None and handovers.is_unfinished(current, node_id, clock.wall())

    will_lock = view.cluster is not None and view.cluster.spec.auto_lock_managers
    if will_lock and not is_shutdown and handovers.has_quorum_without(view, node_id):
        await replication.hand_over(is_needed)
    await replication.extend_leases(
        is_shutdown=is_shutdown, will_lock=will_lock, is_needed=is_needed
    )
