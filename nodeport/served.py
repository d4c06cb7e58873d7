"""The parts of a manager that the services of the node port call, as protocols without gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import msgspec

from nodeport.access.peer import Calls
from nodeport.access.revocation import Store
from nodeport.admission import Admission
from nodeport.relay.api import Offers
from proto.errors import SwarmError
from proto.ids import NodeID, TaskID
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer
from proto.objects import AttachmentRequest, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import AgentState, Outgoing, StatusUpdate
from proto.sessions.connections import TaskRequest
from proto.sessions.hosting import FromHost, FromLeader, Greeting
from proto.sessions.logs import LogRecord, LogRequest
from proto.sessions.managers import ManagerPeer

Answer = Callable[[str], None]
"""Called with the reason why a task's output is not available now, or with "" when the task's node
was asked for it."""


class Authority(Protocol):
    """The certificate authority, which issues certificates."""

    async def renew(self, node_id: NodeID, csr_pem: bytes) -> tuple[bytes, bytes]:
        """Issue a node's next certificate; return it and the roots to trust, both as PEM."""


class Group(Protocol):
    """The part of the leader that decides which managers replicate the log."""

    async def admit(
        self, node_id: NodeID, address: str, api_address: str, feature_level: int
    ) -> Admission:
        """Add a manager as a learner; `address` is that of its node port."""

    async def dismiss(self, node_id: NodeID) -> None:
        """Remove a manager from the group."""


class OpenSession(Protocol):
    """A node's session with the dispatcher."""

    node_id: NodeID
    said_goodbye: bool

    async def next(self) -> Outgoing:
        """Return the next message for the node; raises the reason if the session has ended."""

    def heartbeat(self) -> None:
        """Record a heartbeat of the node."""

    def used(self, usages: Sequence[TaskUsage]) -> None:
        """Record what tasks of the node use."""

    def counted(self, counters: Sequence[RouteCounters]) -> None:
        """Record the requests that the node's proxy has counted."""

    async def attach(self, wanted: Sequence[AttachmentRequest]) -> None:
        """Give the node's stand-alone containers places on networks of the cluster."""

    async def describe(self, description: NodeDescription) -> None:
        """Store the node's description."""

    async def update_statuses(self, updates: Sequence[StatusUpdate]) -> None:
        """Store statuses of the node's tasks."""

    def networks_applied(self, version: int, busy: Sequence[TaskID] = ()) -> None:
        """Record that the node has applied all updates of networks up to this version."""

    def examined(self, answer: ExaminationAnswer) -> None:
        """Pass on the node's answer to an examination."""

    def close(self, reason: SwarmError | None = None, *, is_goodbye: bool = False) -> None:
        """End the session; if it has ended already, do nothing."""


class HostLink(Protocol):
    """The leader's end of an uplink; `send` and `receive` raise the reason if it has ended."""

    async def send(self, messages: Sequence[FromHost]) -> None:
        """Pass on a batch of the host."""

    async def receive(self) -> Sequence[FromLeader]:
        """Wait for the next batch for the host."""

    def close(self) -> None:
        """End the uplink, if it is open."""


class Dispatcher(Protocol):
    """The part of a manager that keeps the sessions of nodes."""

    async def register(
        self,
        node_id: NodeID,
        description: NodeDescription,
        *,
        address: str,
        certificate_role: str,
        certificate_until: float,
        instance: str,
        state: AgentState = ...,
        greeting: Greeting = ...,
    ) -> OpenSession:
        """Open a node's session."""

    async def open_uplink(self, host_id: NodeID) -> HostLink:
        """Open the uplink of another manager, which hosts sessions for the leader."""


class Subscribers(Protocol):
    """The part of the leader that takes subscriptions to the output of tasks.

    `ended` is set when this manager is not the leader any more.
    """

    ended: asyncio.Event

    def subscribe(self, request: TaskRequest, answer: Answer) -> None:
        """Pass a request on to the task's node; `answer` is told whether this works."""

    def unsubscribe(self, request_id: str) -> None:
        """End a subscription."""


class Reading(Protocol):
    """One attempt of a manager to read the output of a task on another node."""

    request: LogRequest
    over: asyncio.Event
    is_complete: bool

    async def put(self, records: list[LogRecord]) -> None:
        """Pass on lines to the client; waits while the client does not read."""

    async def end(self, problem: str) -> None:
        """End the reading: no more lines will come. `problem` says why lines are missing, if so."""


class Readings(Protocol):
    """The output that this manager's clients are reading at the moment."""

    def begin(self, request_id: str, node_id: NodeID) -> Reading:
        """Return the reading for which a node sends lines; raises `SwarmError` if it may not."""


class Served(msgspec.Struct, frozen=True, kw_only=True):
    """All parts of a manager that the services of the node port call.

    Attributes:
        authority: issues certificates.
        dispatcher: keeps the sessions of nodes.
        group: adds managers to the group that replicates the log, and removes them.
        readings: the output that this manager's clients read from other nodes.
        offers: the connections with other nodes for this manager's clients.
        subscribers: returns the part that takes subscriptions to the output of tasks; raises
            `NotLeaderError` if this manager does not lead.
        leader: returns the address of the leader's node port; "" if it is not known.
        is_heard: returns whether a node may take part in the replicated log.
        store: returns the store with the cluster's state.
        knows_members: returns whether the store is as new as what is known of the log's members.
        managers: returns the managers, to which nodes may ask for a detour.
        is_promoted: returns whether a caller is a manager whose promotion this one has missed.
    """

    authority: Authority
    dispatcher: Dispatcher
    group: Group
    readings: Readings
    offers: Offers
    subscribers: Callable[[], Awaitable[Subscribers]]
    leader: Callable[[], str]
    is_heard: Callable[[NodeID], bool]
    store: Callable[[], Store | None]
    knows_members: Callable[[], bool]
    managers: Callable[[], Sequence[ManagerPeer]] = tuple
    is_promoted: Callable[[Calls], bool] = lambda _context: False
