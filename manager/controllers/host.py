"""What controllers may use of the daemon that they run in. `node` implements these protocols."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    import socket
    from collections.abc import Mapping, Sequence
    from contextlib import AbstractAsyncContextManager

    from manager.control import Control
    from manager.logbroker.connector import Connector
    from manager.replication.observations import Observations
    from manager.store import Store
    from nodeport.remotes import Remotes
    from pki.identity import Credentials
    from proto.ids import ClusterID, ImageID, NodeID
    from proto.monitoring.checks import Check
    from proto.networking.examination import Examination, ExaminationResult
    from proto.objects import Alert
    from proto.routing.outcomes import Outcomes
    from proto.routing.routefailures import RouteFailures
    from proto.sessions.managers import ManagerPeer
    from raft.node import RaftNode
    from worker.build.settings import BuilderSettings
    from worker.images.removal import ImageUse


class Manager(Protocol):
    """The running manager of this node."""

    store: Store
    control: Control
    raft: RaftNode
    connector: Connector | None
    node_id: NodeID
    local_alerts: dict[str, Alert]
    route_failures: RouteFailures
    outcomes: Outcomes
    leading_since: float

    @property
    def is_majority_lost(self) -> bool:
        """Whether the managers are known to have no quorum."""

    def peers(self, *, has_learners: bool = False) -> tuple[ManagerPeer, ...]:
        """Return the managers."""

    def leader_node_id(self) -> NodeID:
        """Return the leader's ID; "" if there is none."""

    def leader_node_port(self) -> str:
        """Return the address of the leader's node port; "" if there is none."""

    async def is_locked(self, node_id: NodeID) -> bool:
        """Tell whether another manager waits for the unlock key."""

    async def check_cluster(self) -> Sequence[Check]:
        """Run the checks of `swarm doctor`; only on the leader."""

    async def examine(self, node_id: NodeID, examination: Examination) -> ExaminationResult:
        """Let a node examine something; only on the leader."""


class VolumeLinks(Protocol):
    """The connections on which the leader asks nodes for their volumes."""

    def store(self) -> Store:
        """Return the cluster's state; only on a manager."""

    def connect(self, node_id: NodeID) -> AbstractAsyncContextManager[socket.socket]:
        """Provide a socket that a node serves, be it this one; it does not block."""

    async def serve(self, own: socket.socket) -> None:
        """Serve a connection of the leader."""


class BackupLinks(Protocol):
    """The connections between the leader's backups and the volumes of nodes."""

    def store(self) -> Store:
        """Return the cluster's state; only on a manager."""

    def credentials(self) -> Credentials:
        """Return this node's certificate and key."""

    def connect(self, node_id: NodeID) -> AbstractAsyncContextManager[socket.socket]:
        """Provide a socket that a node serves, be it this one; it does not block."""

    async def serve(self, own: socket.socket) -> None:
        """Carry out the leader's order on a socket."""


class ReplicationLinks(Protocol):
    """The connections between the leader and the nodes with copies of volumes.

    Attributes:
        observations: what the leader's loop knows, while it runs.
    """

    observations: Observations | None

    def store(self) -> Store:
        """Return the cluster's state; only on a manager."""

    def connect(self, node_id: NodeID) -> AbstractAsyncContextManager[socket.socket]:
        """Provide a socket that a node serves, be it this one; it does not block."""

    async def serve(self, own: socket.socket) -> None:
        """Serve a connection of the leader."""


class Identity(Protocol):
    """A node's place in its cluster."""

    @property
    def node_id(self) -> NodeID:
        """The node's ID."""

    @property
    def cluster_id(self) -> ClusterID:
        """The cluster's ID."""

    @property
    def role(self) -> str:
        """`manager` or `worker`."""


class Directories(Protocol):
    """Where a node keeps its files."""

    @property
    def state_dir(self) -> Path:
        """The directory that holds the others."""

    @property
    def blobs_dir(self) -> Path:
        """A manager's copies."""

    @property
    def fetched_dir(self) -> Path:
        """The records of fetched images."""

    @property
    def builder(self) -> BuilderSettings:
        """The builder's settings, with its cache."""


class _Lifecycle(Protocol):
    @property
    def identity(self) -> Identity | None: ...

    @property
    def error(self) -> object: ...


class _Certificate(Protocol):
    @property
    def credentials(self) -> object | None: ...

    def source(self) -> Credentials: ...


class _Link(Protocol):
    remotes: Remotes


class _Managing(Protocol):
    @property
    def manager(self) -> Manager | None: ...


class _Resources(Protocol):
    async def free_logs(self) -> int: ...

    def images_in_use(self) -> Mapping[ImageID, ImageUse]: ...


class NodeParts(Protocol):
    """A node of any role, as the image store sees it."""

    @property
    def config(self) -> Directories:
        """Its directories."""

    @property
    def life(self) -> _Lifecycle:
        """Its membership."""

    @property
    def certificate(self) -> _Certificate:
        """Its certificate and key."""

    @property
    def link(self) -> _Link:
        """The managers that it knows."""

    @property
    def managing(self) -> _Managing:
        """Its own manager, if one runs."""

    @property
    def resources(self) -> _Resources:
        """Its containers."""
