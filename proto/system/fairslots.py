"""A semaphore of which no holder can take all places; `shares.py` has the rule."""

from __future__ import annotations

import asyncio

from proto.system.shares import Shares


class FairSlots:
    """Places for which holders wait. It belongs to one event loop."""

    def __init__(self, places: int) -> None:
        """Begin with all places free."""
        self._shares = Shares(places)
        self._freed = asyncio.Event()

    def count(self, holder: str) -> int:
        """Return how many places a holder has."""
        return self._shares.held[holder]

    async def acquire(self, holder: str) -> None:
        """Wait for a place."""
        while not self._shares.take(holder):
            await self._freed.wait()

    def release(self, holder: str) -> None:
        """Give a place back."""
        self._shares.release(holder)
        self._freed.set()
        self._freed.clear()
