"""Converts the messages of a session to protobuf and back. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from nodeport.access.validation import decoded
from nodeport.logs.wire import (
    connection_request_of,
    connection_request_to_wire,
    request_of,
    request_to_wire,
)
from proto.ids import NodeID, TaskID
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer, ExaminationRequest
from proto.networking.networks import NetworkUpdate
from proto.objects import AttachmentRequest, Node, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import (
    AgentState,
    AssignmentChanges,
    AssignmentMessage,
    CompleteAssignments,
    FileUpdate,
    Numbered,
    Outgoing,
    SessionInfo,
    StatusUpdate,
)
from proto.sessions.connections import ConnectionRequest, TaskRequest
from proto.sessions.hosting import Greeting
from proto.sessions.managers import ManagerPeer
from proto.v1 import dispatcher_pb2 as pb

_encoder = msgspec.msgpack.Encoder()
_counters = msgspec.msgpack.Decoder(list[RouteCounters])
_greetings = msgspec.msgpack.Decoder(Greeting)
_usages = msgspec.msgpack.Decoder(list[TaskUsage])
_nodes = msgspec.msgpack.Decoder(Node)
_descriptions = msgspec.msgpack.Decoder(NodeDescription)
_states = msgspec.msgpack.Decoder(AgentState)
_updates = msgspec.msgpack.Decoder(list[StatusUpdate])
_attachments = msgspec.msgpack.Decoder(list[AttachmentRequest])
_completes = msgspec.msgpack.Decoder(CompleteAssignments)
_changes = msgspec.msgpack.Decoder(AssignmentChanges)

_networks = msgspec.msgpack.Decoder(NetworkUpdate)
_files = msgspec.msgpack.Decoder(FileUpdate)
_examinations = msgspec.msgpack.Decoder(ExaminationRequest)
_examined = msgspec.msgpack.Decoder(ExaminationAnswer)

HEARTBEAT = pb.FromAgent(heartbeat=pb.Heartbeat())


def heartbeat_with(usages: Sequence[TaskUsage]) -> pb.FromAgent:
    """Return a heartbeat that says what tasks use."""
    return pb.FromAgent(heartbeat=pb.Heartbeat(usage=_encoder.encode(list(usages))))


def heartbeat_with_traffic(counters: Sequence[RouteCounters]) -> pb.FromAgent:
    """Return a heartbeat with the requests that the node's proxy has counted."""
    return pb.FromAgent(heartbeat=pb.Heartbeat(traffic=_encoder.encode(list(counters))))


def counters_of(data: bytes) -> list[RouteCounters]:
    """Decode the requests that a proxy has counted.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_counters, data)


def usages_of(data: bytes) -> list[TaskUsage]:
    """Decode what tasks use, as a node says.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_usages, data)


def hello(
    description: NodeDescription,
    address: str,
    instance: str,
    state: AgentState | None = None,
    greeting: Greeting | None = None,
) -> pb.FromAgent:
    """Return the first message of an agent."""
    return pb.FromAgent(
        hello=pb.Hello(
            description=_encoder.encode(description),
            address=address,
            instance=instance,
            state=b"" if state in {None, AgentState()} else _encoder.encode(state),
            greeting=b"" if greeting is None else _encoder.encode(greeting),
        )
    )


def state_of(data: bytes) -> AgentState:
    """Decode what an agent says about itself.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_states, data)


def greeting_of(data: bytes) -> Greeting:
    """Decode what an agent adds to its registration; raises as `state_of`."""
    return _decoded(_greetings, data)


def node_report(description: NodeDescription) -> pb.FromAgent:
    """Return the message with a changed description of the node."""
    return pb.FromAgent(node=pb.NodeReport(description=_encoder.encode(description)))


def attachments(wanted: Sequence[AttachmentRequest]) -> pb.FromAgent:
    """Return the message that asks for places of stand-alone containers on networks."""
    return pb.FromAgent(attachments=pb.Attachments(wanted=_encoder.encode(list(wanted))))


def examined(answer: ExaminationAnswer) -> pb.FromAgent:
    """Return the message with the result of an examination."""
    return pb.FromAgent(examined=pb.ExaminationAnswer(answer=_encoder.encode(answer)))


def status_report(number: int, updates: Sequence[StatusUpdate]) -> pb.FromAgent:
    """Return the message that reports statuses of tasks."""
    return pb.FromAgent(
        statuses=pb.StatusReport(number=number, updates=_encoder.encode(list(updates)))
    )


def networks_applied(version: int, busy: Sequence[TaskID] = ()) -> pb.FromAgent:
    """Return the message that acknowledges the updates of networks up to a version."""
    return pb.FromAgent(networks_applied=pb.NetworksApplied(version=version, busy_tasks=busy))


def ack(number: int) -> pb.ToAgent:
    """Return the message that acknowledges a report of statuses."""
    return pb.ToAgent(ack=pb.StatusAck(number=number))


def to_agent(message: Outgoing) -> pb.ToAgent:
    """Convert a message of the dispatcher to protobuf."""
    if isinstance(message, SessionInfo):
        return pb.ToAgent(session=_info(message))
    if isinstance(message, TaskRequest):
        return _task_request(message)
    if isinstance(message, ExaminationRequest):
        request = pb.ExaminationRequest(request=_encoder.encode(message))
        return pb.ToAgent(examination=request)
    if isinstance(message, FileUpdate):
        return pb.ToAgent(files=pb.Files(update=_encoder.encode(message)))
    if isinstance(message, NetworkUpdate):
        return pb.ToAgent(networks=pb.Networks(update=_encoder.encode(message)))
    return pb.ToAgent(
        assignments=pb.Assignments(
            is_complete=message.is_complete,
            applies_to=message.applies_to,
            results_in=message.results_in,
            content=_encoder.encode(message.content),
        )
    )


def _task_request(request: TaskRequest) -> pb.ToAgent:
    if isinstance(request, ConnectionRequest):
        return pb.ToAgent(connection_request=connection_request_to_wire(request))
    return pb.ToAgent(log_request=request_to_wire(request))


def task_request_of(message: pb.ToAgent) -> TaskRequest:
    """Convert a message to a manager's request that concerns a task of this node.

    Raises:
        InvalidError: the message cannot be read.
    """
    if message.WhichOneof("kind") == "connection_request":
        return connection_request_of(message.connection_request)
    return request_of(message.log_request)


def _info(session: SessionInfo) -> pb.SessionInfo:
    return pb.SessionInfo(
        session_id=session.session_id,
        node=_encoder.encode(session.node),
        managers=[
            pb.ManagerPeer(node_id=peer.node_id, address=peer.address, weight=max(peer.weight, 0))
            for peer in session.managers
        ],
        heartbeat_milliseconds=max(1, round(session.heartbeat_seconds * 1000)),
        roots_pem=session.roots_pem,
        renew_certificate=session.renew_certificate,
        spread_milliseconds=round(session.spread_seconds * 1000),
        measures_usage=session.measures_usage,
        cached_registries=session.cached_registries,
        move_to=session.move_to,
        rotates_logs=session.rotates_logs,
        reach=session.reach,
    )


def session_of(info: pb.SessionInfo) -> SessionInfo:
    """Convert a message to a `SessionInfo`.

    Raises:
        InvalidError: the message cannot be read.
    """
    return SessionInfo(
        session_id=info.session_id,
        node=_decoded(_nodes, info.node),
        managers=tuple(
            ManagerPeer(NodeID(peer.node_id), peer.address, peer.weight) for peer in info.managers
        ),
        heartbeat_seconds=max(info.heartbeat_milliseconds, 1) / 1000,
        roots_pem=info.roots_pem,
        renew_certificate=info.renew_certificate,
        spread_seconds=info.spread_milliseconds / 1000,
        measures_usage=info.measures_usage,
        cached_registries=tuple(info.cached_registries),
        move_to=info.move_to,
        rotates_logs=info.rotates_logs,
        reach=info.reach,
    )


def assignments_of(message: pb.Assignments) -> Numbered:
    """Convert a message to assignments.

    Raises:
        InvalidError: the message cannot be read.
    """
    content: AssignmentMessage
    if message.is_complete:
        content = _decoded(_completes, message.content)
    else:
        content = _decoded(_changes, message.content)
    return Numbered(content, message.is_complete, message.applies_to, message.results_in)


def files_of(message: pb.Files) -> FileUpdate:
    """Convert a message to secrets and configs; raises the same errors as `assignments_of`."""
    return _decoded(_files, message.update)


def networks_of(message: pb.Networks) -> NetworkUpdate:
    """Convert a message to an update of networks.

    Raises:
        InvalidError: the message cannot be read.
    """
    return _decoded(_networks, message.update)


def description_of(data: bytes) -> NodeDescription:
    """Decode a node's description.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_descriptions, data)


def attachments_of(data: bytes) -> list[AttachmentRequest]:
    """Decode a request for places on networks.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_attachments, data)


def examination_of(data: bytes) -> ExaminationRequest:
    """Decode a request to examine something.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_examinations, data)


def examined_of(data: bytes) -> ExaminationAnswer:
    """Decode the result of an examination.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_examined, data)


def updates_of(data: bytes) -> list[StatusUpdate]:
    """Decode a report of statuses.

    Raises:
        InvalidError: the data cannot be read.
    """
    return _decoded(_updates, data)


def _decoded[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    return decoded(decoder, data, "a message of the session")
