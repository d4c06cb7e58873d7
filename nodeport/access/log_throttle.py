"""Keeps a repeated line out of the log for a minute. Pure."""

from __future__ import annotations

from collections.abc import Hashable

SECONDS_BETWEEN = 60.0
KEYS_MAX = 256


class Throttle:
    """Remembers when each line was last logged; of more than `KEYS_MAX` it forgets the oldest."""

    def __init__(self) -> None:
        """Begin without any lines, so that each is logged the first time."""
        self._last: dict[Hashable, float] = {}

    def is_due(self, key: Hashable, now: float) -> bool:
        """Tell whether to log a line now: not if it was logged within the last minute.

        Args:
            key: identifies the line.
            now: the monotonic time in seconds.
        """
        last = self._last.get(key)
        if last is not None and now - last < SECONDS_BETWEEN:
            return False
        self._last.pop(key, None)
        if len(self._last) >= KEYS_MAX:
            self._last.pop(next(iter(self._last)))
        self._last[key] = now
        return True
