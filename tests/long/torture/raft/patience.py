"""How long one waits for a group that should decide something. Pure.

A group whose majority suffers owes nobody a leader, however long that lasts: faults overlap, and
the next one may come before the last election has ended. One that has all it needs owes one soon.
So only that time counts, and only without a break; a fault that takes the majority begins it anew.
"""

from __future__ import annotations

from collections.abc import Collection


def has_majority(hosts: int, unfit: Collection[int]) -> bool:
    """Tell whether more than half of all members are fit to elect a leader.

    Each link that is cut has an end that counts as unfit, so the others reach each other.
    """
    return hosts - len(unfit) > hosts // 2


class Patience:
    """Says when a group has owed something for too long.

    Attributes:
        seconds: the longest that it has owed something without a break.
    """

    def __init__(self, seconds_max: float) -> None:
        """Begin when `is_over` is first asked."""
        self.seconds = 0.0
        self._seconds_max = seconds_max
        self._since: float | None = None

    def is_over(self, now: float, *, is_due: bool) -> bool:
        """Note whether the group owes something now; return whether it has for too long."""
        if not is_due:
            self._since = None
            return False
        if self._since is None:
            self._since = now
        waited = now - self._since
        self.seconds = max(self.seconds, waited)
        return waited >= self._seconds_max
