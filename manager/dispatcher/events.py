"""The events and instructions of the dispatcher's machine.

For example, a request of a node takes this way:

1. The shell passes the request to the machine as an event (`RequestReceived`).
2. The machine checks the request and returns the instruction to store it (`StoreWrite`).
3. The shell does so and reports the outcome as another event (`WriteStored` or `WriteFailed`).
4. The machine returns the instruction to answer the caller (`Open`, `Confirm` or `Refuse`).

A write that the machine begins by itself takes the same way, but no caller waits for an answer.
"""

from __future__ import annotations

from typing import Any, NewType

import msgspec

from manager.dispatcher.draining import LateNodes
from manager.dispatcher.statuses import IgnoredBurst
from manager.store.tables import View
from manager.store.watch import Event as StoreEvent
from proto.errors import SwarmError
from proto.ids import NodeID, TaskID
from proto.networking.examination import Examination, ExaminationAnswer
from proto.objects import AttachmentRequest, NodeDescription
from proto.sessions.assignments import AgentState, Outgoing, SessionInfo, StatusUpdate
from proto.sessions.connections import TaskRequest
from proto.sessions.hosting import Greeting, Ticket
from proto.sessions.managers import ManagerPeer

SessionID = NewType("SessionID", str)
CallID = NewType("CallID", int)
"""The number of a request whose caller waits for an answer."""

NOBODY = CallID(0)
"""The number of writes for which no caller waits."""


class ClusterFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about the cluster that the machine needs at the moment of an event.

    Attributes:
        view: the committed state of the cluster.
        wall: the time, in seconds since the epoch.
        managers: the managers with their addresses, for the nodes.
        renewing: the nodes that have to renew their certificates now.
        unreachable: the managers with which the replicated log has no connection.
        own_id: the leader's own node; "" if it has none.
        managers_delay_seconds: the largest recent delay that the replicated log has observed.
        cut_off_seconds: how long the leader had no majority before its election; 0 if it had one.
    """

    view: View
    wall: float
    managers: tuple[ManagerPeer, ...] = ()
    renewing: frozenset[NodeID] = frozenset()
    unreachable: frozenset[NodeID] = frozenset()
    own_id: NodeID = NodeID("")
    managers_delay_seconds: float = 0.0
    cut_off_seconds: float = 0.0


# --- what is stored ---


class Registration(msgspec.Struct, frozen=True, kw_only=True):
    """A node asks for a session.

    Attributes:
        node_id: the node's ID, which its certificate proves.
        description: the node's description of itself.
        address: the node's IP address; "" keeps the one in the store.
        is_local: whether the node's agent runs in this process, and so sends no heartbeats.
        certificate_role: the role in the node's certificate; "" if the agent runs in this process.
        certificate_until: when the certificate expires, in seconds since the epoch.
        instance: a random text that the node's program draws when it starts; "" if it sends none.
        state: what the node's agent says about itself.
        greeting: what it adds if it can use any manager.
        host_id: the manager that hosts the session; "" if the node is connected to the leader.
        is_kept: whether that host has had the session since an earlier uplink.
        stretch: the factor on the node's heartbeat period so far; 0 if no host has named it.
    """

    node_id: NodeID
    description: NodeDescription
    address: str = ""
    is_local: bool = False
    certificate_role: str = ""
    certificate_until: float = float("inf")
    instance: str = ""
    state: AgentState = AgentState()
    greeting: Greeting = Greeting()
    host_id: NodeID = NodeID("")
    is_kept: bool = False
    stretch: int = 0


class DescriptionReport(msgspec.Struct, frozen=True):
    """A node reports a new description of itself."""

    session_id: SessionID
    node_id: NodeID
    description: NodeDescription


class AttachmentReport(msgspec.Struct, frozen=True):
    """A node says which of its stand-alone containers are to be on networks of the cluster."""

    session_id: SessionID
    node_id: NodeID
    wanted: tuple[AttachmentRequest, ...]


class StatusReport(msgspec.Struct, frozen=True):
    """A node reports the statuses of its tasks."""

    session_id: SessionID
    node_id: NodeID
    updates: tuple[StatusUpdate, ...]


class NodeFailures(msgspec.Struct, frozen=True):
    """Nodes have failed or left the cluster, and are to be marked as DOWN."""

    node_ids: tuple[NodeID, ...]
    reason: str
    is_outage: bool = False


class HeldNodes(msgspec.Struct, frozen=True):
    """Nodes have gone silent together, and keep their tasks; the fields are those of `Absence`."""

    node_ids: tuple[NodeID, ...]
    until: float
    is_lost: bool


class SilentNodes(msgspec.Struct, frozen=True):
    """Nodes have missed their heartbeats, and leave the load balancers; they keep their tasks."""

    node_ids: tuple[NodeID, ...]


class NodeHeard(msgspec.Struct, frozen=True):
    """An absent node is heard; `ended` are its tasks whose containers have exited."""

    node_id: NodeID
    ended: tuple[TaskID, ...] = ()


class NodeDelayed(msgspec.Struct, frozen=True):
    """A node was late by so many seconds."""

    node_id: NodeID
    seconds: float


class OutdatedNode(msgspec.Struct, frozen=True):
    """A node has tried to register with a swarmd that is too old."""

    node_id: NodeID
    version: str
    level: int


class LostSessions(msgspec.Struct, frozen=True):
    """Nodes have lost their session with a manager, and cannot open another one yet."""

    node_ids: tuple[NodeID, ...]
    reason: str = "the node has not reconnected since the leader changed"


class LostTasks(msgspec.Struct, frozen=True):
    """Nodes have been down for too long, and their tasks are to be marked as ORPHANED."""

    node_ids: tuple[NodeID, ...]
    tasks: tuple[tuple[TaskID, NodeID], ...]


Request = Registration | DescriptionReport | AttachmentReport | StatusReport


class UnconfirmedStops(msgspec.Struct, frozen=True):
    """Tasks are stopped although nodes did not confirm that they send no more clients to them."""

    late: tuple[LateNodes, ...]


class TargetsWanted(msgspec.Struct, frozen=True):
    """Routed ports of a node's tasks lack numbers; `keys` has all of them."""

    node_id: NodeID
    keys: tuple[str, ...]


Write = (
    Request
    | NodeFailures
    | HeldNodes
    | SilentNodes
    | NodeHeard
    | NodeDelayed
    | OutdatedNode
    | LostSessions
    | LostTasks
    | UnconfirmedStops
    | TargetsWanted
)


# --- events ---


class HeartbeatReceived(msgspec.Struct, frozen=True):
    """A node has sent a heartbeat."""

    session_id: SessionID


class StandInReported(msgspec.Struct, frozen=True):
    """The stand-in of a restarting daemon has sent a heartbeat, with the tasks that have ended."""

    node_id: NodeID
    ended: frozenset[TaskID]


class RequestReceived(msgspec.Struct, frozen=True):
    """A node has sent a request."""

    call: CallID
    request: Request


class WriteStored(msgspec.Struct, frozen=True):
    """A write is durable; `results` has the result of each of its operations."""

    call: CallID
    write: Write
    results: tuple[Any, ...]
    facts: ClusterFacts


class WriteFailed(msgspec.Struct, frozen=True):
    """A write was refused, or has an unknown outcome."""

    call: CallID
    write: Write
    error: SwarmError


class ReadyToSend(msgspec.Struct, frozen=True):
    """A session's connection can take one message."""

    session_id: SessionID


class NetworksApplied(msgspec.Struct, frozen=True):
    """A node has applied all changes of networks up to this version.

    `busy` are the tasks that its proxy has removed, but that still have requests in flight.
    """

    session_id: SessionID
    version: int
    busy: frozenset[TaskID] = frozenset()


class SessionEnded(msgspec.Struct, frozen=True):
    """A session's connection broke or was closed; `is_goodbye` if the node is shutting down."""

    session_id: SessionID
    reason: SwarmError
    is_goodbye: bool = False


class HostHeard(msgspec.Struct, frozen=True):
    """A manager that hosts sessions has sent a batch."""

    host_id: NodeID
    is_behind: bool = False


class HostDelayed(msgspec.Struct, frozen=True):
    """The event loop of a manager that hosts sessions was late."""

    host_id: NodeID
    seconds: float


class HostLost(msgspec.Struct, frozen=True):
    """The uplink of a manager has ended, and with it these sessions."""

    host_id: NodeID
    session_ids: tuple[SessionID, ...]


class StoreChanged(msgspec.Struct, frozen=True):
    """Objects in the store have changed."""

    events: tuple[StoreEvent, ...]
    facts: ClusterFacts


class LogSubscribed(msgspec.Struct, frozen=True):
    """A manager subscribes to the output of a task."""

    request: TaskRequest
    facts: ClusterFacts


class LogUnsubscribed(msgspec.Struct, frozen=True):
    """A manager has ended its subscription to the output of a task."""

    request_id: str


class ExaminationAsked(msgspec.Struct, frozen=True):
    """A caller wants a node to examine something."""

    call: CallID
    node_id: NodeID
    examination: Examination


class ExaminationAnswered(msgspec.Struct, frozen=True):
    """A node has answered a request to examine something."""

    session_id: SessionID
    answer: ExaminationAnswer


class TimerExpired(msgspec.Struct, frozen=True):
    """The time of the last `WakeAt` has come."""

    facts: ClusterFacts


Event = (
    HeartbeatReceived
    | StandInReported
    | RequestReceived
    | WriteStored
    | WriteFailed
    | ReadyToSend
    | NetworksApplied
    | SessionEnded
    | HostHeard
    | HostDelayed
    | HostLost
    | StoreChanged
    | LogSubscribed
    | LogUnsubscribed
    | ExaminationAsked
    | ExaminationAnswered
    | TimerExpired
)

# --- instructions ---


class StoreWrite(msgspec.Struct, frozen=True):
    """Write to the store, after all writes of earlier instructions."""

    call: CallID
    write: Write


class Open(msgspec.Struct, frozen=True):
    """Open a session, and answer the registration with it."""

    call: CallID
    info: SessionInfo
    host_id: NodeID = NodeID("")


class Confirm(msgspec.Struct, frozen=True):
    """Answer a caller that its report is durable."""

    call: CallID


class Refuse(msgspec.Struct, frozen=True):
    """Answer a caller with an error."""

    call: CallID
    error: SwarmError


class Send(msgspec.Struct, frozen=True):
    """Send a message to a node; the session's connection is ready for one."""

    session_id: SessionID
    message: Outgoing | Ticket


class Close(msgspec.Struct, frozen=True):
    """End a session, and send its node the reason."""

    session_id: SessionID
    node_id: NodeID
    reason: SwarmError


class AnswerSubscriber(msgspec.Struct, frozen=True):
    """Answer a manager's subscription to the output of a task.

    `obstacle` says why the output cannot be had now. It is "" if the task's node was asked for it.
    """

    request_id: str
    obstacle: str


class PassAnswer(msgspec.Struct, frozen=True):
    """Answer a caller with what its node has found."""

    call: CallID
    answer: ExaminationAnswer


class WakeAt(msgspec.Struct, frozen=True):
    """Send the machine `TimerExpired` at this time (monotonic), in place of any time set before."""

    at: float


class ReportIgnored(msgspec.Struct, frozen=True):
    """Log that statuses which a node has reported were ignored."""

    node_id: NodeID
    burst: IgnoredBurst


class ReportPeriod(msgspec.Struct, frozen=True):
    """Log that the leader has changed the heartbeat period by itself."""

    seconds: float
    is_longer: bool


Instruction = (
    StoreWrite
    | Open
    | Confirm
    | Refuse
    | Send
    | Close
    | AnswerSubscriber
    | PassAnswer
    | WakeAt
    | ReportIgnored
    | ReportPeriod
)
