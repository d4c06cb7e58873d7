"""Makes sure that a read shows everything that was committed before it, or says that it may not.

For this, the manager has to hear from a majority of the managers. During an election a read waits.
If the majority is lost, only the first of several reads waits; those after it are answered at once.
"""

from __future__ import annotations

import asyncio
import math

from engine.interfaces.backend import CoreBackend
from proto.errors import LockedError, NotLeaderError, ResourceExhaustedError, UnavailableError

WAIT_SECONDS_MAX = 2.0
RETRY_SECONDS = 0.02
# For this time after a read has waited in vain, other reads only wait briefly.
MEMORY_SECONDS = 5.0
BRIEF_SECONDS_MAX = 0.1


class Patience:
    """Decides how long the reads of one application wait for a leader."""

    def __init__(self) -> None:
        """Begin without any experience."""
        self._failed_at = -math.inf

    def seconds(self, now: float) -> float:
        """Return how long to wait: the time of an election, or less if that was in vain lately."""
        is_doubtful = now - self._failed_at < MEMORY_SECONDS
        return BRIEF_SECONDS_MAX if is_doubtful else WAIT_SECONDS_MAX

    def failed(self, now: float) -> None:
        """Record that a read has waited in vain."""
        self._failed_at = now

    def succeeded(self) -> None:
        """Record that there is a leader."""
        self._failed_at = -math.inf


class Freshness:
    """Checks, for the reads of one application, whether this manager's state is up to date."""

    def __init__(self, patience: Patience) -> None:
        """Create the check. `patience` decides how long it waits, and learns the result."""
        self._patience = patience

    async def is_fresh(self, backend: CoreBackend) -> bool:
        """Wait until this manager's state has everything that was committed before this call.

        Returns:
            False if that did not happen in time.

        Raises:
            LockedError: this manager is locked.
        """
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(self._patience.seconds(loop.time())):
                await _passed(backend)
        except LockedError:
            raise
        except TimeoutError, UnavailableError, ResourceExhaustedError:  # Also its disk is full.
            self._patience.failed(loop.time())
            return False
        self._patience.succeeded()
        return True


async def _passed(backend: CoreBackend) -> None:
    while True:
        try:
            await backend.read_barrier()
        except NotLeaderError:
            await asyncio.sleep(RETRY_SECONDS)
        else:
            return
