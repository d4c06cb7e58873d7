"""Leaves the event loop time for its other work while much data passes through it.

Hundreds of commands that write as fast as they can, or of clients that follow a long log, would
otherwise have so much data ready at each turn of the loop that the node's heartbeats come too late,
and its tasks are replaced elsewhere.
"""

from __future__ import annotations

import asyncio
from collections import deque

from proto.system.machine import pause_thread
from proto.world import get_world

PIECES_MAX = 16
"""How many pieces of data that are only copied are handled in one turn of the event loop."""
WORK_SECONDS = 0.004
"""For how long a thread computes before it takes a break."""
_ROWS_MIN, _ROW_SECONDS = 200, 0.0001


class Pace:
    """Gives those who copy data their turns. It belongs to one event loop."""

    def __init__(self, pieces_max: int = PIECES_MAX) -> None:
        """Begin with all turns free; `pieces_max` are handled in one turn of the event loop."""
        self._pieces_max = self._left = pieces_max
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def turn(self) -> None:
        """Return when another piece may be handled: at once, unless many are."""
        if self._left == self._pieces_max:
            asyncio.get_running_loop().call_soon(self._renew)
        if self._left > 0:
            self._left -= 1
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        await waiter

    def _renew(self) -> None:
        self._left = self._pieces_max
        while self._waiting and self._left > 0:
            waiter = self._waiting.popleft()
            if not waiter.done():
                waiter.set_result(None)
                self._left -= 1
        if self._left < self._pieces_max:
            asyncio.get_running_loop().call_soon(self._renew)


class Breaks:
    """Has a thread that computes for long leave Python's lock to the event loop half of the time.

    The loop gives that lock up for each system call, and gets it back from such a thread only after
    5 ms. So it would read some fifty heartbeats a second.
    """

    def __init__(self) -> None:
        """Begin with work."""
        self._clock = get_world().clock
        self._since = self._clock.monotonic()

    def __call__(self) -> None:
        """Take a break if one is due; the thread calls this between two steps of its work."""
        worked = self._clock.monotonic() - self._since
        if worked >= WORK_SECONDS:
            pause_thread(worked)
            self._since = self._clock.monotonic()


async def rest_after(rows: int) -> None:
    """Pause after a look at many rows, so that a change of each does not lead to another look."""
    if rows >= _ROWS_MIN:
        await asyncio.sleep(rows * _ROW_SECONDS)
