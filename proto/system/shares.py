"""Divides a limited number of places, so that no holder can take them all. Pure.

A holder gets another place only while it has fewer than are free. So one takes at most half, and a
second half of the rest; a newcomer finds room as long as any is left.
"""

from __future__ import annotations

from collections import Counter


class Shares:
    """The places that each holder has.

    Attributes:
        held: the counts by holder, without zeros.
    """

    def __init__(self, places: int) -> None:
        """Begin with all places free."""
        self.held: Counter[str] = Counter()
        self._free = places

    def has_room(self, holder: str, count: int = 1) -> bool:
        """Tell whether a holder could take some more places."""
        return self.held[holder] + count - 1 < self._free - count + 1

    def take(self, holder: str, count: int = 1) -> bool:
        """Take all of some places or none, and tell which."""
        if not self.has_room(holder, count):
            return False
        self.held[holder] += count
        self._free -= count
        return True

    def release(self, holder: str, count: int = 1) -> None:
        """Give places back."""
        assert self.held[holder] >= count
        self._free += count
        self.held[holder] -= count
        if not self.held[holder]:
            del self.held[holder]
