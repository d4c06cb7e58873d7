"""Limits the records that callers without valid credentials can cause. Pure.

Without a limit, anybody who reaches the API port could push all other records out of the log.
"""

from __future__ import annotations

BURST_MAX = 100
REFILL_SECONDS = 10.0


class Budget:
    """A token bucket that counts what it has turned away."""

    def __init__(self) -> None:
        """Begin with a full bucket."""
        self._tokens = float(BURST_MAX)
        self._updated_at = 0.0
        self._omitted = 0

    def take(self, now: float) -> int | None:
        """Return how many records were omitted since the last one; None to omit this one too."""
        refill = max(0.0, now - self._updated_at) / REFILL_SECONDS
        self._tokens, self._updated_at = min(BURST_MAX, self._tokens + refill), now
        if self._tokens < 1:
            self._omitted += 1
            return None
        self._tokens -= 1
        omitted, self._omitted = self._omitted, 0
        return omitted
