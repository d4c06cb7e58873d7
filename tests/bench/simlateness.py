"""Measures how late the event loop of a simulated cluster's process is."""

import asyncio
import time

_STEP_SECONDS = 0.25


class LoopLateness:
    """The longest delay of a timer. A heartbeat is sent, or read, about that late."""

    def __init__(self):
        self._seconds = 0.0
        self._sampling = None

    async def take(self):
        """Return the longest delay since the last call; the first call starts the measurement."""
        self._sampling = self._sampling or asyncio.create_task(self._sample())
        seconds, self._seconds = self._seconds, 0.0
        return round(seconds, 2)

    async def _sample(self):
        while True:
            due = time.monotonic() + _STEP_SECONDS
            await asyncio.sleep(_STEP_SECONDS)
            self._seconds = max(self._seconds, time.monotonic() - due)
