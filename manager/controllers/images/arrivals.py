"""Passes a blob on to workers while this manager downloads it from the bucket.

A worker gives up on a manager that is silent for some seconds, so a large blob cannot be completed
first. The worker verifies what it gets.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import TYPE_CHECKING

from manager.controllers.images.copies import Copies
from proto.errors import SwarmError, TooManyRequestsError, UnavailableError
from proto.objects import ClusterImage, ImageBlob

if TYPE_CHECKING:
    from manager.controllers.host import Manager

FIRST_PIECE_SECONDS_MAX = 4.0
"""After this time without data, a worker is told to ask again."""

_PIECE_BYTES = 512 * 1024
_POLL_SECONDS = 0.02


async def arrive(manager: Manager, copies: Copies, image: ClusterImage, blob: ImageBlob) -> str:
    """Bring a blob to this manager's disk; return why that has failed, or ""."""
    try:
        with copies.directory.lease([blob.digest]):
            if copies.directory.has(blob):
                await copies.verify(blob.digest)  # Its file has just been found to be gone.
            await copies.ensure(manager, image, blob)
    except SwarmError as error:
        return error.message
    return ""


async def arriving_pieces(
    copies: Copies, blob: ImageBlob, arrival: asyncio.Task[str]
) -> AsyncGenerator[bytes]:
    """Yield a blob as `arrival` writes it; the last piece only when it has been verified.

    Raises:
        TooManyRequestsError: the download has not begun yet.
        UnavailableError: it has failed.
    """
    now = asyncio.get_running_loop().time
    deadline, sent = now() + FIRST_PIECE_SECONDS_MAX, 0
    with copies.directory.lease([blob.digest]):
        while not arrival.done():
            path = copies.arriving.get(blob.digest)
            count = min(_PIECE_BYTES, blob.size - sent - 1)
            piece = b"" if path is None else await asyncio.to_thread(_read, path, sent, count)
            if piece:
                sent += len(piece)
                yield piece
            elif not sent and now() >= deadline:
                raise TooManyRequestsError("it is waiting for the bucket")
            else:
                await asyncio.wait([arrival], timeout=_POLL_SECONDS)
        if reason := ("it is stopping" if arrival.cancelled() else arrival.result()):
            raise UnavailableError(reason)
        path = copies.directory.path(blob.digest)
        while piece := await asyncio.to_thread(_read, path, sent, _PIECE_BYTES):
            sent += len(piece)
            yield piece


def _read(path: Path, offset: int, count: int) -> bytes:
    try:
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(max(0, count))
    except FileNotFoundError:  # It is not created yet, or is being moved to its place.
        return b""
