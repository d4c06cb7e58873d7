"""What a feature remembers between requests, once for all listeners of a daemon."""

from __future__ import annotations

from typing import cast

from aiohttp import web


class SharedState:
    """Holds one object of each class, which the feature defines itself."""

    def __init__(self) -> None:
        """Begin empty."""
        self._objects: dict[type, object] = {}

    def get[T](self, kind: type[T]) -> T:
        """Return the object of a class, which is created without arguments at the first call."""
        if kind not in self._objects:
            self._objects[kind] = kind()
        return cast("T", self._objects[kind])


SHARED: web.AppKey[SharedState] = web.AppKey("shared", SharedState)
