"""Keeps one caller from taking a whole pool of threads or connections."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Hashable


class Slots:
    """A semaphore for each key, which exists while somebody holds it or waits for it."""

    def __init__(self, count: int) -> None:
        """Give each key this many slots."""
        self._count = count
        self._semaphores = weakref.WeakValueDictionary[Hashable, asyncio.Semaphore]()

    def get(self, key: Hashable) -> asyncio.Semaphore:
        """Return the semaphore of a key."""
        semaphore = self._semaphores.get(key)
        if semaphore is None:
            semaphore = self._semaphores[key] = asyncio.Semaphore(self._count)
        return semaphore
