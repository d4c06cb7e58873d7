"""Carries errors over gRPC: as a status code, the message, and the fields in trailing metadata.

The receiver gets the same class of `SwarmError` with the same fields, so that it can decide by
type. Any other failure, such as a broken connection or a bug in the server, becomes an
`UnavailableError`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, Protocol, cast

import grpc
import msgspec
from grpc import aio

from proto.errors import (
    ConflictError,
    CorruptError,
    DeniedError,
    DockerfileError,
    DuplicateNodeError,
    ImageVolumesError,
    InUseError,
    InvalidError,
    LockedError,
    NameConflictError,
    NotFoundError,
    NotImplementedYetError,
    NotLeaderError,
    PortTakenError,
    PreconditionError,
    ProviderError,
    RedirectedError,
    RemovedError,
    ResourceExhaustedError,
    RuntimeFailedError,
    SequenceConflictError,
    SettingsRefusedError,
    SwarmError,
    TargetAwayError,
    TooManyRequestsError,
    UnauthorizedError,
    UnavailableError,
    make_error,
)

ERROR_KEY = "swarm-error-bin"
"""The key of the trailing metadata with the error's class and fields (msgpack of `_Wire`)."""

# All headers of a response together may have 8 KiB, and a message needs far less.
MESSAGE_CHARACTERS_MAX = 2_000

_CODES: dict[type[SwarmError], grpc.StatusCode] = {
    NotFoundError: grpc.StatusCode.NOT_FOUND,
    SequenceConflictError: grpc.StatusCode.FAILED_PRECONDITION,
    NameConflictError: grpc.StatusCode.ALREADY_EXISTS,
    InUseError: grpc.StatusCode.FAILED_PRECONDITION,
    PortTakenError: grpc.StatusCode.FAILED_PRECONDITION,
    PreconditionError: grpc.StatusCode.FAILED_PRECONDITION,
    ConflictError: grpc.StatusCode.FAILED_PRECONDITION,
    ImageVolumesError: grpc.StatusCode.INVALID_ARGUMENT,
    InvalidError: grpc.StatusCode.INVALID_ARGUMENT,
    DockerfileError: grpc.StatusCode.INVALID_ARGUMENT,
    SettingsRefusedError: grpc.StatusCode.INVALID_ARGUMENT,
    RemovedError: grpc.StatusCode.PERMISSION_DENIED,
    UnauthorizedError: grpc.StatusCode.UNAUTHENTICATED,
    DeniedError: grpc.StatusCode.PERMISSION_DENIED,
    DuplicateNodeError: grpc.StatusCode.UNAVAILABLE,
    NotLeaderError: grpc.StatusCode.UNAVAILABLE,
    RedirectedError: grpc.StatusCode.UNAVAILABLE,
    LockedError: grpc.StatusCode.UNAVAILABLE,
    UnavailableError: grpc.StatusCode.UNAVAILABLE,
    ResourceExhaustedError: grpc.StatusCode.RESOURCE_EXHAUSTED,
    TooManyRequestsError: grpc.StatusCode.RESOURCE_EXHAUSTED,
    NotImplementedYetError: grpc.StatusCode.UNIMPLEMENTED,
    TargetAwayError: grpc.StatusCode.UNAVAILABLE,
    ProviderError: grpc.StatusCode.UNAVAILABLE,
    CorruptError: grpc.StatusCode.DATA_LOSS,
    RuntimeFailedError: grpc.StatusCode.INTERNAL,
    SwarmError: grpc.StatusCode.UNKNOWN,
}
_CLASSES = {kind.__name__: kind for kind in _CODES}

Metadatum = tuple[str, str | bytes]


class _Wire(msgspec.Struct, frozen=True, omit_defaults=True):
    """An error's class and fields, as they are sent."""

    kind: str
    fields: dict[str, str | int] = {}


class Aborts(Protocol):
    """The part of a servicer's context that ends a call."""

    async def abort(self, code: grpc.StatusCode, details: str, trailing_metadata: Any, /) -> object:
        """End the call with an error; it never returns normally."""


def status_of(error: SwarmError) -> tuple[grpc.StatusCode, str, tuple[Metadatum, ...]]:
    """Return the status code, the message and the trailing metadata for an error."""
    kind = next(kind for kind in type(error).__mro__ if kind in _CODES)
    fields = {
        name: value
        for name, value in vars(error).items()
        if name != "message" and isinstance(value, str | int)
    }
    if sum(len(str(value)) for value in fields.values()) > MESSAGE_CHARACTERS_MAX:
        fields, kind = {}, SwarmError
    wire = msgspec.msgpack.encode(_Wire(kind.__name__, fields))
    return _CODES[kind], error.message[:MESSAGE_CHARACTERS_MAX], ((ERROR_KEY, wire),)


async def abort(context: Aborts, error: SwarmError) -> None:
    """End a call with an error, by raising the exception that gRPC expects."""
    code, message, metadata = status_of(error)
    try:
        await context.abort(code, message, metadata)
    except aio.InternalError as failure:
        # The connection is lost, and gRPC is about to cancel the call. It would log anything else.
        raise asyncio.CancelledError from failure


def error_of(
    code: grpc.StatusCode, details: str | None, metadata: Iterable[tuple[str, object]] | None
) -> SwarmError:
    """Return the error with which a call ended."""
    message = details or "the connection was lost"
    for key, value in metadata or ():
        if key == ERROR_KEY and isinstance(value, bytes):
            try:
                wire = msgspec.msgpack.decode(value, type=_Wire)
            except msgspec.MsgspecError:
                break
            return _rebuilt(wire, message)
    match code:
        case grpc.StatusCode.PERMISSION_DENIED | grpc.StatusCode.UNAUTHENTICATED:
            return DeniedError(message)
        case grpc.StatusCode.INVALID_ARGUMENT:
            return InvalidError(message)
        case grpc.StatusCode.UNIMPLEMENTED:
            return NotImplementedYetError(message)
        case _:
            return UnavailableError(message)


def error_of_call(error: aio.AioRpcError) -> SwarmError:
    """Return the error that a gRPC exception of a call represents."""
    return error_of(
        error.code(),
        error.details(),
        cast("Iterable[tuple[str, object]] | None", error.trailing_metadata()),
    )


def _rebuilt(wire: _Wire, message: str) -> SwarmError:
    return make_error(_CLASSES.get(wire.kind, SwarmError), message, wire.fields)
