"""Keeps a copy's space usable. It has its own task, so that a balance delays no fail-over."""

from __future__ import annotations

import asyncio

import structlog

from proto.errors import SwarmError, reason_of
from proto.system.backoff import grow_pause
from proto.system.waiting import cancel_tasks
from worker.replication.copy import Copy, run_blocking

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_CHECK_SECONDS = 2.0
_BACKOFF_SECONDS_MAX = 600.0
_STEPS_MAX = 16
"""So many steps of a balance in a row are followed by a backoff, as a failure is."""


class Upkeep:
    """The work on one copy.

    Attributes:
        warning: why its space is not reserved. As an error, this would keep the volume from
            moving to a node with room.
    """

    def __init__(self, copy: Copy) -> None:
        """Begin to work once the copy is open; `close` must follow."""
        self.warning = ""
        self._copy = copy
        self._working = asyncio.create_task(self._work())

    async def close(self) -> None:
        """Stop after the present step."""
        await cancel_tasks([self._working])

    async def _work(self) -> None:
        clock, balance_at, backoff = self._copy.host.clock, 0.0, 0.0
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            if self._copy.is_open:
                await self._reserve()
                if clock.monotonic() >= balance_at:
                    # The time of 1, 3, 7, ... checks.
                    longer = grow_pause(backoff + _CHECK_SECONDS / 2, 0, _BACKOFF_SECONDS_MAX)
                    backoff = 0.0 if await self._balance() else longer
                    balance_at = clock.monotonic() + backoff

    async def _reserve(self) -> None:
        name = self._copy.row.name
        try:
            if size_bytes := await run_blocking(self._copy.image.space.reserve):
                log.info("copy_reserved_again", volume=name, size_bytes=size_bytes)
        except (SwarmError, OSError) as error:
            if reason_of(error) != self.warning:
                log.warning("copy_not_reserved", volume=name, reason=reason_of(error))
            self.warning = reason_of(error)
        else:
            self.warning = ""

    async def _balance(self) -> bool:
        """Make room for metadata; return whether nothing is left to do."""
        name = self._copy.row.name
        try:
            for _ in range(_STEPS_MAX):
                if (step := await run_blocking(self._copy.image.space.balance)) is None:
                    return True
                log.info("copy_balanced", volume=name, step=step.name.lower())
        except (SwarmError, OSError) as error:
            # If metadata runs out, the copy has no free space, and is reported as full.
            log.warning("copy_not_balanced", volume=name, reason=reason_of(error))
        return False
