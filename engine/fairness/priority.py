"""Decides when lists pause for writes. Pure.

A write needs little CPU, but many iterations of the event loop, and threads that need Python's
lock. So lists stand still while one is in progress. They do so for half of the time at most, and
not for a write that is slow anyway.
"""

from __future__ import annotations

_WRITE_SECONDS = 0.05
_CREDIT_SECONDS = 0.2


class WritePriority:
    """Knows the writes in progress, and for how long lists may still pause."""

    def __init__(self) -> None:
        """Begin without writes, and with full credit."""
        self._began_at: dict[int, float] = {}
        self._credit_seconds = _CREDIT_SECONDS
        self._asked_at = 0.0
        self._is_pausing = False

    def begin_write(self, request: int, now: float) -> None:
        """Record the start of a write."""
        self._began_at[request] = now

    def end_write(self, request: int) -> None:
        """Record its end."""
        del self._began_at[request]

    def decide_pause(self, waiting: int, now: float) -> bool:
        """Tell whether the waiting lists pause until the next call. A single one never does."""
        elapsed, self._asked_at = now - self._asked_at, now
        credit = self._credit_seconds + (-elapsed if self._is_pausing else elapsed)
        self._credit_seconds = max(-_CREDIT_SECONDS, min(credit, _CREDIT_SECONDS))
        latest = next(reversed(self._began_at.values()), None)
        has_write = latest is not None and now - latest < _WRITE_SECONDS
        self._is_pausing = has_write and waiting > 1 and credit > 0
        return self._is_pausing

    def check(self) -> None:
        """Assert that the credit is bounded."""
        assert abs(self._credit_seconds) <= _CREDIT_SECONDS
