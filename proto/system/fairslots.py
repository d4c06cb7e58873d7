"""A semaphore of which no holder can take all places; `shares.py` has the rule."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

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

    @contextlib.asynccontextmanager
    async def hold(self, holder: str) -> AsyncIterator[None]:
        """Wait for a place, and keep it during a block."""
        await self.acquire(holder)
        try:
            yield
        finally:
            self.release(holder)

    def release(self, holder: str) -> None:
        """Give a place back."""
        self._shares.release(holder)
        self._freed.set()
        self._freed.clear()
