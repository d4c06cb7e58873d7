"""The order in which a host registers its sessions again on a new uplink. Pure.

Thousands of registrations take the leader seconds. Only a few are sent ahead, so that a node with
a new task or a report can pass those that have nothing to do.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

UNANSWERED_MAX = 100


class Rejoins:
    """The keys of the sessions that the leader has yet to accept."""

    def __init__(self, keys: Iterable[int] = ()) -> None:
        """Begin with none of them sent."""
        self._waiting = dict.fromkeys(keys)
        self._urgent: dict[int, None] = {}
        self._unanswered: set[int] = set()

    def hurry(self, key: int) -> None:
        """Put a session before those that are not urgent, unless it has been sent."""
        if key in self._waiting:
            self._urgent[key] = self._waiting.pop(key)

    def remove(self, key: int) -> None:
        """Forget a session that was accepted or has ended."""
        self._waiting.pop(key, None)
        self._urgent.pop(key, None)
        self._unanswered.discard(key)

    def take(self) -> list[int]:
        """Return the sessions to register now."""
        taken: list[int] = []
        for queue in (self._urgent, self._waiting):
            for key in list(islice(queue, UNANSWERED_MAX - len(self._unanswered))):
                del queue[key]
                self._unanswered.add(key)
                taken.append(key)
        return taken
