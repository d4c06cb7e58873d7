"""Lets a manager open sessions only as fast as it finishes opening them.

A few registrations are in progress at a time, so their rate follows the speed of the event loop,
the leader and the disks. Other nodes wait on their connections: a rejected node would come back
with another TLS handshake, which costs more than its registration.

The oldest and the newest take turns. Serving only the newest would starve some. Serving only the
oldest would often be wasted on agents that are about to give up.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

_OPENING_MAX = 48


class RegistrationQueue:
    """The registrations at one manager. Each waits until it has a slot, or its call ends."""

    def __init__(self) -> None:
        """Start with all slots free."""
        self._free = _OPENING_MAX
        self._waiting: dict[asyncio.Event, None] = {}
        self._is_oldest_next = True

    @contextlib.asynccontextmanager
    async def take_slot(self) -> AsyncIterator[None]:
        """Wait for a slot, and hold it within the block."""
        has_slot = asyncio.Event()
        self._waiting[has_slot] = None
        self._grant_slots()
        try:
            await has_slot.wait()
            yield
        finally:
            self._waiting.pop(has_slot, None)
            if has_slot.is_set():
                self._free += 1
                self._grant_slots()

    def _grant_slots(self) -> None:
        while self._free and self._waiting:
            self._free -= 1
            has_slot = next(
                iter(self._waiting) if self._is_oldest_next else reversed(self._waiting)
            )
            self._is_oldest_next = not self._is_oldest_next
            del self._waiting[has_slot]
            has_slot.set()
