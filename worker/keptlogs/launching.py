"""Runs each search in a child process, so that none holds up the daemon."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from proto.errors import reason_of
from proto.late import LateName
from proto.sessions.keptlogs import Batch, LogSearch, encode_batch
from worker.children import Program, end_child, find_module, start_child

if TYPE_CHECKING:
    import worker.keptlogs.searching
else:
    worker = LateName("worker")

SEARCHES_MAX = 8
_WAIT_SECONDS_MAX = 20.0
_PIECE_BYTES = 1 << 16
_PROGRAM = Program(find_module(worker.keptlogs.searching.main), niceness=5, memory_bytes=1 << 30)


class Searches:
    """The searches of one node."""

    def __init__(self, root: Path, containers: Path) -> None:
        """Search the kept logs in `root`, and those of the containers in `containers`."""
        self._arguments = (str(root), str(containers))
        self._slots = asyncio.Semaphore(SEARCHES_MAX)

    async def run(self, search: LogSearch) -> AsyncGenerator[bytes]:
        """Yield the output of a search; closing this ends it."""
        try:
            async with asyncio.timeout(_WAIT_SECONDS_MAX):
                await self._slots.acquire()
        except TimeoutError:
            yield _fail(f"it is busy with {SEARCHES_MAX} other searches: try again")
            return
        try:
            child = await start_child(_PROGRAM, self._arguments)
            try:
                assert child.stdin is not None
                assert child.stdout is not None
                child.stdin.write(msgspec.json.encode(search))
                child.stdin.close()
                while piece := await child.stdout.read(_PIECE_BYTES):
                    yield piece
            finally:
                await end_child(child)
        except OSError as error:
            yield _fail(f"it cannot run the search: {reason_of(error)}")
        finally:
            self._slots.release()


def _fail(problem: str) -> bytes:
    return encode_batch(Batch([], is_last=True, problem=problem))
