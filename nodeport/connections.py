"""Creates a node's clients for other nodes' ports, and on a manager the node port itself."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from nodeport.channel import ChannelLimits
from nodeport.leader import LeaderClient
from nodeport.relay.api import Accept
from nodeport.relay.detour import Detours
from nodeport.remotes import Remotes
from nodeport.sessions.client import DispatcherClient
from pki.identity import CredentialsSource
from proto.clock import Clock
from proto.ids import ClusterID, NodeID
from proto.networking.examination import ExaminationRequest
from proto.objects import NodeDescription
from proto.sessions.assignments import AgentState, SessionInfo
from proto.sessions.connections import TaskRequest
from raft.limits import MANAGER_PAUSE_SECONDS, Limits

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from nodeport.access.authorize import Authorizer
    from nodeport.logs.publisher import LogPublisher, Read
    from nodeport.logs.subscriber import LogSubscriber
    from nodeport.raft.transport import Transport
    from nodeport.relay.offering import ConnectionOffers
    from nodeport.served import Served, Subscribers
    from nodeport.sessions.uplink import UplinkClient
    from proto.sessions.managers import ManagerPeer
    from raft.node import RaftNode


class Connections:
    """Creates clients and servers that use this node's certificate.

    Attributes:
        leader: the client for calls that only the leader answers.
    """

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        remotes: Remotes,
        rng: random.Random,
    ) -> None:
        """See `nodeport.connect.connect`."""
        self._cluster_id = cluster_id
        self._credentials = credentials
        self._remotes = remotes
        self._rng = rng
        self._detours = Detours(cluster_id, credentials, remotes.peers, ChannelLimits())
        self.leader = LeaderClient(credentials, remotes, cluster_id, rng=rng)

    def session(
        self,
        node_id: NodeID,
        *,
        clock: Clock,
        on_session: Callable[[SessionInfo], None],
        on_task_request: Callable[[TaskRequest], None],
        on_examination: Callable[[ExaminationRequest], None],
        describe: Callable[[], NodeDescription],
        address: str,
        state: Callable[[], AgentState] = AgentState,
    ) -> DispatcherClient:
        """Create the agent's client of the dispatcher; see `DispatcherClient`."""
        return DispatcherClient(
            node_id,
            self._cluster_id,
            self._credentials,
            self._remotes,
            clock=clock,
            rng=self._rng,
            on_session=on_session,
            on_task_request=on_task_request,
            on_examination=on_examination,
            describe=describe,
            state=state,
            address=address,
        )

    def uplink(self, leader: ManagerPeer) -> AbstractAsyncContextManager[UplinkClient]:
        """Open this manager's uplink to the leader; see `open_uplink`."""
        from nodeport.sessions.uplink import open_uplink  # noqa: PLC0415 -- a worker never loads it

        return open_uplink(leader, self._cluster_id, self._credentials())

    async def listen(
        self,
        listen_address: str,
        *,
        me: NodeID,
        address: str,
        member: RaftNode,
        served: Served,
        clock: Clock,
    ) -> tuple[Transport, Authorizer]:
        """Open this manager's node port; return the transport to its peers, and the authorizer.

        While the authorizer's `run` is running, it ends streams of callers that may not make the
        call any more.

        Args:
            listen_address: `host:port`.
            me: this node's ID.
            address: the address at which peers reach the port.
            member: the member of the replicated log that gets the peers' messages.
            served: the parts of the manager that the services call.
            clock: the clock for all of them.

        Raises:
            UnavailableError: the daemon cannot listen on the address.
        """
        from nodeport.raft.transport import Transport  # noqa: PLC0415 -- a worker never loads it
        from nodeport.server import serve  # noqa: PLC0415 -- the same

        transport = Transport(
            me,
            self._cluster_id,
            self._credentials,
            on_messages=member.on_messages,
            on_snapshot=member.on_snapshot,
            on_unreachable=member.on_unreachable,
            on_ended=member.on_ended,
            is_allowed=served.is_heard,
            is_promoted=served.is_promoted,
            clock=clock,
            rng=self._rng,
            address=address,
            limits=Limits(pause_seconds=MANAGER_PAUSE_SECONDS),
        )
        return transport, await serve(transport, listen_address, self._cluster_id, served, clock)

    def log_publisher(self, read: Read) -> LogPublisher:
        """Create the client that sends managers the output of this node's tasks, read by `read`."""
        from nodeport.logs.publisher import LogPublisher  # noqa: PLC0415 -- late

        return LogPublisher(self._cluster_id, self._credentials, read, opener=self._detours.channel)

    def connection_offers(self, accept: Accept) -> ConnectionOffers:
        """Create the client that connects managers with this node's API, served by `accept`."""
        from nodeport.relay.offering import ConnectionOffers  # noqa: PLC0415 -- late

        return ConnectionOffers(
            self._cluster_id, self._credentials, accept, opener=self._detours.channel
        )

    def log_subscriber(
        self,
        *,
        is_leader: Callable[[], bool],
        own_subscribers: Callable[[], Awaitable[Subscribers]],
    ) -> LogSubscriber:
        """Create the client that subscribes to the output of tasks; see `LogSubscriber`."""
        from nodeport.logs.subscriber import LogSubscriber  # noqa: PLC0415 -- late

        return LogSubscriber(
            self._cluster_id,
            self._credentials,
            self._remotes,
            is_leader=is_leader,
            own_subscribers=own_subscribers,
            rng=self._rng,
        )
