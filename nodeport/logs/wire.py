"""Converts requests for output and lines of output to protobuf messages and back. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from nodeport.access.validation import checked_record, decoded
from proto.ids import NodeID, TaskID
from proto.sessions.connections import ConnectionRequest, TaskRequest
from proto.sessions.logs import LogOptions, LogRecord, LogRequest
from proto.v1 import logs_pb2 as pb

REQUEST_KEY = "swarm-log-request"
"""The metadata key of a stream of lines for the ID of the request that it answers."""

_encoder = msgspec.msgpack.Encoder()
_options = msgspec.msgpack.Decoder(LogOptions)
_NONE = _encoder.encode([])
_records = msgspec.msgpack.Decoder(list[LogRecord])


def request_to_wire(request: LogRequest) -> pb.LogRequest:
    """Convert a request to its message."""
    return pb.LogRequest(
        id=request.id,
        task_id=request.task_id,
        options=_encoder.encode(request.options),
        manager_id=request.manager_id,
        address=request.address,
    )


def request_of(message: pb.LogRequest) -> LogRequest:
    """Convert a message to a request.

    Raises:
        InvalidError: the message cannot be read.
    """
    return LogRequest(
        id=message.id,
        task_id=TaskID(message.task_id),
        options=_decoded(_options, message.options),
        manager_id=NodeID(message.manager_id),
        address=message.address,
    )


def connection_request_to_wire(request: ConnectionRequest) -> pb.ConnectionRequest:
    """Convert a request for a connection to its message."""
    return pb.ConnectionRequest(
        id=request.id,
        task_id=request.task_id,
        manager_id=request.manager_id,
        address=request.address,
        node_id=request.node_id,
    )


def connection_request_of(message: pb.ConnectionRequest) -> ConnectionRequest:
    """Convert a message to a request for a connection."""
    return ConnectionRequest(
        id=message.id,
        task_id=TaskID(message.task_id),
        manager_id=NodeID(message.manager_id),
        address=message.address,
        node_id=NodeID(message.node_id),
    )


def ask_to_wire(request: TaskRequest) -> pb.LogAsk:
    """Return the message by which a manager has the leader pass a request on."""
    if isinstance(request, ConnectionRequest):
        return pb.LogAsk(connect=connection_request_to_wire(request))
    return pb.LogAsk(subscribe=request_to_wire(request))


def asked_of(message: pb.LogAsk) -> TaskRequest:
    """Return the request that the leader is to pass on.

    Raises:
        InvalidError: the message cannot be read.
    """
    if message.WhichOneof("kind") == "connect":
        return connection_request_of(message.connect)
    return request_of(message.subscribe)


def lines_to_wire(records: Sequence[LogRecord]) -> pb.LogLines:
    """Convert lines to a message."""
    return pb.LogLines(records=_encoder.encode(records))


def end_to_wire(problem: str = "") -> pb.LogLines:
    """Return the last message of a stream; `problem` says why lines are missing, if any are."""
    return pb.LogLines(is_last=True, problem=problem)


def lines_of(message: pb.LogLines) -> list[LogRecord]:
    """Convert a message to lines.

    Raises:
        InvalidError: the message cannot be read.
    """
    return [checked_record(record) for record in _decoded(_records, message.records or _NONE)]


def _decoded[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    return decoded(decoder, data, "a log message")
