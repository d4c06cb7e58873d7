"""How the server of a stream tells the client that the stream is accepted, and writes to it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, Protocol

from grpc import aio

from proto.errors import UnavailableError

_ADMITTED = "swarm-admitted"
# The initial metadata of an accepted stream; a refusal does not have it. A client waits for it
# before it writes: gRPC loses the reason of a refusal that arrives during a write.
_SPREAD = "swarm-spread-ms"


class Admits(Protocol):
    """The part of gRPC's context of a call that sends initial metadata."""

    async def send_initial_metadata(self, initial_metadata: Any, /) -> None:
        """Send the initial metadata to the client."""


async def admit(context: Admits, spread_seconds: float | None = None) -> None:
    """Tell the client that the stream is accepted, and an agent also its cluster's spread."""
    spread = () if spread_seconds is None else ((_SPREAD, str(round(spread_seconds * 1000))),)
    await send_metadata(context, ((_ADMITTED, "1"), *spread))


async def send_metadata(context: Admits, metadata: tuple[tuple[str, str], ...]) -> None:
    """Send the initial metadata of a stream that this node serves.

    Raises:
        UnavailableError: the stream has ended.
    """
    try:
        await context.send_initial_metadata(metadata)
    except aio.InternalError as error:
        raise UnavailableError("the connection was lost") from error


def read_spread(metadata: Iterable[tuple[str, object]]) -> float:
    """Return the seconds that `admit` has sent."""
    texts = (str(value) for key, value in metadata if key == _SPREAD)
    return next((int(text) / 1000 for text in texts if text.isdecimal()), 0.0)


def is_admitted(metadata: Iterable[tuple[str, object]]) -> bool:
    """Tell by a call's initial metadata whether the server has accepted it."""
    return any(key == _ADMITTED for key, _ in metadata)


async def write(context: aio.ServicerContext[Any, Any], message: object) -> None:
    """Send a message on a stream that this node serves.

    Raises:
        UnavailableError: the stream has ended, perhaps during the write.
    """
    try:
        await context.write(message)
    except (aio.BaseError, asyncio.InvalidStateError) as error:
        raise UnavailableError("the connection was lost") from error
