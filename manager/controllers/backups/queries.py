"""Asks restic about a repository, without writing to it."""

from __future__ import annotations

import asyncio

import msgspec

from proto.errors import RuntimeFailedError
from worker.backups.restic import PIECE_BYTES, Restic

_OUTPUT_BYTES_MAX = 256 << 20
"""Bounds an index or a list of snapshots, which nodes can add to."""


async def read_output(restic: Restic, command: str, *arguments: str) -> bytearray:
    """Return what a command prints. No cache hides what the target lacks."""
    data = bytearray()

    async def consume(output: asyncio.StreamReader) -> None:
        while piece := await output.read(PIECE_BYTES):
            data.extend(piece)
            if len(data) > _OUTPUT_BYTES_MAX:
                raise RuntimeFailedError(f"the output of restic {command} is too large")

    await restic.run(command, "--no-lock", "--no-cache", *arguments, consume=consume)
    return data


async def read_json[T](restic: Restic, kind: type[T], command: str, *arguments: str) -> T:
    """Return the decoded output of a command."""
    try:
        return msgspec.json.decode(await read_output(restic, command, *arguments), type=kind)
    except msgspec.DecodeError as error:
        raise RuntimeFailedError(f"the output of restic {command} is invalid: {error}") from error
