"""The interface between a manager's API and the other managers, and for nodes that join."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from pki.identity import Credentials
from proto.ids import ClusterID, NodeID, TaskID
from proto.objects import NodeAvailability, NodeRole
from proto.sessions.managers import ManagerPeer


class Quorum(msgspec.Struct, frozen=True):
    """The number of managers, how many of them this one can reach, and whether there is a leader.

    This manager itself counts as reachable. `disk_fault` says why it cannot write its Raft log,
    and `refusal` why the cluster does not accept it, as after its removal.
    """

    reachable: int
    total: int
    has_leader: bool
    disk_fault: str = ""
    refusal: str = ""

    @property
    def majority(self) -> int:
        """How many managers are needed to elect a leader."""
        return self.total // 2 + 1

    @property
    def is_reachable(self) -> bool:
        """Whether enough managers are reachable to elect a leader."""
        return self.reachable >= self.majority


class Joined(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a node that joins. It contains no secrets.

    Attributes:
        certificate_pem: the node's certificate, followed by intermediate ones if there are any.
        roots_pem: the root certificates that the node has to trust.
        managers: the managers, with the addresses of their node ports.
        api_managers: the managers, with the addresses of their API ports.
    """

    node_id: NodeID
    cluster_id: ClusterID
    role: NodeRole
    certificate_pem: bytes
    roots_pem: bytes
    managers: tuple[ManagerPeer, ...] = ()
    api_managers: tuple[ManagerPeer, ...] = ()


class Peers(Protocol):
    """The interface to the other managers, which `make_app` takes besides `Backend`.

    Without it the daemon answers every request itself. That is right for a node without other
    managers, and for tests.
    """

    @property
    def is_leader(self) -> bool:
        """Whether this manager leads."""

    def leader(self) -> ManagerPeer | None:
        """Return the leader with the address of its API port; None if it is not known.

        This is called often and must be quick.
        """

    @property
    def is_majority_lost(self) -> bool:
        """Return whether this manager knows that it cannot reach a majority of the managers.

        This is called often and must be quick.
        """

    def quorum(self) -> Quorum:
        """Count the managers, for the message that says why there is no leader."""

    def credentials(self) -> Credentials:
        """Return this node's present certificate and key; this must be quick."""

    def credentials_for(self, hosts: Sequence[str]) -> Credentials | None:
        """Return credentials by which clients recognise this manager under host names or addresses.

        This must be quick. The result is None if this node is no manager, if it cannot issue such a
        certificate, or if a name is one by which nodes are recognised.
        """

    async def withdraw(self, node_id: NodeID) -> None:
        """Remove a node that was admitted and could not begin to work; only the leader can do it.

        Raises:
            ConflictError: the node has begun to work. It has to leave the cluster instead, and to
                be removed.
            NotLeaderError: another manager leads; nothing was done.
        """

    async def stand_in(self, node_id: NodeID, ended: frozenset[TaskID]) -> bool:
        """Take a heartbeat of a restarting daemon's stand-in; return whether it is still needed.

        Raises:
            NotLeaderError: another manager leads; nothing was done.
        """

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
        """Admit a node to the cluster and issue its certificate; only the leader can do it.

        Raises:
            DeniedError: the join token is not valid.
            InvalidError: the certificate signing request cannot be read.
            NotLeaderError: another manager leads; nothing was done.
            UnavailableError: it is not known whether the node was admitted.
        """
