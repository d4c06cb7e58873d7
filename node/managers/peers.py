"""The other managers, for the API of this node; and the admission of nodes that join."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from engine.interfaces.peers import Joined, Quorum
from node.connection.certificate import NodeCertificate
from node.statemachine.requests import NOT_IN_SWARM
from pki.identity import Credentials
from proto.errors import UnavailableError
from proto.ids import NodeID, TaskID
from proto.objects import NodeAvailability
from proto.sessions.managers import ManagerPeer

if TYPE_CHECKING:
    from node.managers.manager import Manager


class OtherManagers:
    """Answers the API's questions about managers, and admits nodes."""

    def __init__(
        self,
        certificate: NodeCertificate,
        manager: Callable[[], Manager | None],
        working: Callable[[], Manager],
        refusal: Callable[[], str] = str,
    ) -> None:
        """Keep the functions that return the present manager.

        Args:
            certificate: this node's.
            manager: returns this node's manager, if it has one.
            working: returns the manager, or raises the reason why there is none.
            refusal: returns why the leader has rejected this node, if it has.
        """
        self._certificate = certificate
        self._manager = manager
        self._working = working
        self._refusal = refusal

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the cluster now."""
        manager = self._manager()
        return manager is not None and manager.store.term != 0

    def leader(self) -> ManagerPeer | None:
        """Return the leader's ID, as far as this manager knows."""
        manager = self._working()
        node_id = manager.leader_node_id()
        address = manager.api_address_of(node_id)
        return ManagerPeer(node_id, address) if node_id and address else None

    @property
    def is_majority_lost(self) -> bool:
        """Whether this node is a manager that cannot reach a majority of the managers."""
        manager = self._manager()
        return manager is not None and manager.is_majority_lost

    def quorum(self) -> Quorum:
        """Count the managers that are connected to this one."""
        manager = self._working()
        reachable, total, has_leader = manager.quorum()
        return Quorum(reachable, total, has_leader, manager.raft.disk_fault, self._refusal())

    def credentials(self) -> Credentials:
        """Return the credentials that this node presents."""
        if self._certificate.credentials is None:
            raise UnavailableError(NOT_IN_SWARM)
        return self._certificate.source()

    def credentials_for(self, hosts: Sequence[str]) -> Credentials | None:
        """Return credentials for host names or addresses at which clients reach this manager."""
        manager = self._manager()
        return None if manager is None else manager.credentials_for(hosts)

    async def issue_for_join(
        self,
        token: str,
        csr_pem: bytes,
        *,
        hostname: str,
        availability: NodeAvailability,
        address: str,
        data_path: str | None = None,
        can_encrypt: bool,
    ) -> Joined:
        """Admit a node with a join token."""
        manager = self._working()
        issued = await manager.issue_for_join(
            token,
            csr_pem,
            hostname=hostname,
            availability=availability,
            address=address,
            data_path=data_path,
            can_encrypt=can_encrypt,
        )
        return Joined(
            node_id=issued.node_id,
            cluster_id=issued.cluster_id,
            role=issued.role,
            certificate_pem=issued.certificate_pem,
            roots_pem=issued.roots_pem,
            managers=manager.peers(),
            api_managers=tuple(
                ManagerPeer(node_id, status.addr)
                for node_id, status in sorted(manager.manager_statuses().items())
            ),
        )

    async def withdraw(self, node_id: NodeID) -> None:
        """Remove a node that was let in but could not start."""
        await self._working().withdraw(node_id)

    async def stand_in(self, node_id: NodeID, ended: frozenset[TaskID]) -> bool:
        """Pass a heartbeat of a restarting daemon's stand-in to the dispatcher."""
        return await self._working().dispatcher.stand_in(node_id, ended)
