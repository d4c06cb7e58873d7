"""Runs searches in child processes, so that none holds up the daemon.

Only a few lines without a pattern are read in a thread, which takes less time than a child's start.
No caller gets all places, and a search whose reader has paused is ended when its place is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import signal
from collections.abc import AsyncGenerator
from functools import partial
from pathlib import Path

import msgspec

from disk import jobthread
from proto.errors import reason_of
from proto.sessions.keptlogs import BATCH_LENGTH, Batch, LogSearch, encode_batch
from proto.system.fairslots import FairSlots
from worker.children import Program, end_child, kill_child, start_child
from worker.keptlogs import searching
from worker.keptlogs.scanning import TooLargeError

SEARCHES_MAX = 16
CPU_SECONDS_MAX = 120.0
PAUSE_SECONDS = 10.0
"""A reader that has taken nothing for this long has paused."""
_THREAD_BYTES_MAX, _THREAD_TASKS_MAX = 1 << 19, 64
_WAIT_SECONDS_MAX = 20.0
_LOOK_SECONDS = 0.5
_PROGRAM = Program(searching.__name__, niceness=5, memory_bytes=1 << 30)


class _Place:
    """The place of one search.

    Attributes:
        paused: its child process, while that waits for the reader.
        paused_at: since when it does.
    """

    def __init__(self, caller: str) -> None:
        self.caller = caller
        self.paused: asyncio.subprocess.Process | None = None
        self.paused_at = math.inf


class Searches:
    """The searches of one node."""

    def __init__(self, root: Path, containers: Path) -> None:
        """Search the kept logs in `root`, and those of the containers in `containers`."""
        self._folders = (root, containers)
        self._slots = FairSlots(SEARCHES_MAX)
        self._places: set[_Place] = set()

    async def run(self, search: LogSearch, caller: str) -> AsyncGenerator[bytes]:
        """Yield the batches of a search; closing this ends it."""
        try:
            async with asyncio.timeout(_WAIT_SECONDS_MAX):
                await self._acquire(caller)
        except TimeoutError:
            yield _fail("it is busy with other searches: try again")
            return
        self._places.add(place := _Place(caller))
        try:
            is_plain = not search.options.grep and len(search.tasks) <= _THREAD_TASKS_MAX
            if is_plain and (found := await jobthread.begin(partial(self._read_small, search))):
                self._release(place)
                yield found
                return
            child = await start_child(_PROGRAM, [*map(str, self._folders), str(CPU_SECONDS_MAX)])
            try:
                assert child.stdin is not None
                child.stdin.write(msgspec.json.encode(search))
                child.stdin.close()
                while place in self._places and (batch := await _read_batch(child)):
                    place.paused, place.paused_at = child, asyncio.get_running_loop().time()
                    yield batch
                    place.paused, place.paused_at = None, math.inf
                if place not in self._places:
                    yield _fail(
                        "it has ended the search for another, since its output was not read"
                    )
                elif await child.wait() == -signal.SIGPROF:
                    yield _fail(
                        f"the search took more than {CPU_SECONDS_MAX:g} s of CPU time: use a "
                        "simpler pattern, or --since"
                    )
            finally:
                await end_child(child)
        except OSError as error:
            yield _fail(f"it cannot run the search: {reason_of(error)}")
        finally:
            self._release(place)

    def _read_small(self, search: LogSearch) -> bytes | None:
        """Return all batches of a search; None if it needs a child process. This blocks."""
        try:
            return b"".join(searching.encode_results(*self._folders, search, _THREAD_BYTES_MAX))
        except TooLargeError:
            return None

    async def _acquire(self, caller: str) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_LOOK_SECONDS):
                    await self._slots.acquire(caller)
                return
            self._end_paused(caller)

    def _end_paused(self, caller: str) -> None:
        """End a paused search of whoever has most, unless that is fewer than this caller has."""
        count, now = self._slots.count, asyncio.get_running_loop().time()
        paused = (place for place in self._places if now - place.paused_at >= PAUSE_SECONDS)
        place = min(paused, key=lambda p: (-count(p.caller), p.paused_at), default=None)
        if place is not None and count(place.caller) >= count(caller):
            assert place.paused is not None
            kill_child(place.paused)
            self._release(place)

    def _release(self, place: _Place) -> None:
        if place in self._places:
            self._places.remove(place)
            self._slots.release(place.caller)


async def _read_batch(child: asyncio.subprocess.Process) -> bytes:
    """Return b"" at the end. A part of a batch is dropped, so that an error can follow."""
    assert child.stdout is not None
    try:
        head = await child.stdout.readexactly(BATCH_LENGTH.size)
        return head + await child.stdout.readexactly(BATCH_LENGTH.unpack(head)[0])
    except asyncio.IncompleteReadError:
        return b""


def _fail(problem: str) -> bytes:
    return encode_batch(Batch([], is_last=True, problem=problem))
