"""A dictionary that knows which of its entries have changed since any earlier version. Pure."""

from __future__ import annotations

from collections.abc import Iterator

CHANGES_KEPT_MIN = 1_000
"""How many removed entries are remembered at least; of a large dictionary, as many as it has
entries."""


class VersionedMap[K, V]:
    """A dictionary whose changes have versions.

    Attributes:
        current: the present entries.
        forgotten: the newest version of which a removal may have been forgotten. Since older
            versions `since` may not return all removals, so a reader with such a version has to
            read all entries anew.
    """

    def __init__(self) -> None:
        """Begin without entries."""
        self.current: dict[K, V] = {}
        self.forgotten = 0
        # The version at which each entry changed last, oldest first; removed entries are included.
        self._changed: dict[K, int] = {}

    @property
    def latest(self) -> int:
        """The version of the last change that is remembered; 0 if there is none."""
        return max(next(reversed(self._changed.values()), 0), self.forgotten)

    def put(self, key: K, value: V | None, version: int) -> bool:
        """Set an entry, or remove it if `value` is None; return whether that changed anything."""
        if self.current.get(key) == value:
            return False
        if value is None:
            del self.current[key]
        else:
            self.current[key] = value
        self._changed.pop(key, None)
        self._changed[key] = version
        self._forget()
        return True

    def since(self, version: int) -> Iterator[tuple[K, V | None]]:
        """Yield the entries that changed after a version, newest first; removed ones are None."""
        for key in reversed(self._changed):
            if self._changed[key] <= version:
                return
            yield key, self.current.get(key)

    def _forget(self) -> None:
        """Forget all removals when there are too many of them."""
        if len(self._changed) <= 2 * len(self.current) + CHANGES_KEPT_MIN:
            return
        for key, version in list(self._changed.items()):
            if key not in self.current:
                del self._changed[key]
                self.forgotten = max(self.forgotten, version)
