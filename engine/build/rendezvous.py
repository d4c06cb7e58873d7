"""Lets a build find what its client sends on another connection, whichever arrives first."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator

from proto.errors import ConflictError, InvalidError
from proto.text import quoted

WAIT_SECONDS_MAX = 60.0


class Rendezvous:
    """Objects by caller and ID. A caller finds only its own."""

    def __init__(self, what: str) -> None:
        """Begin without objects; errors call them `what`."""
        self._what = what
        self._offered: dict[tuple[str, str], object] = {}
        self._changed = asyncio.Event()

    @contextlib.contextmanager
    def offered(self, caller: str, name: str, value: object) -> Iterator[None]:
        """Offer an object during a block."""
        if not name:
            raise InvalidError(f"the {self._what} has no ID")
        if (caller, name) in self._offered:
            raise ConflictError(f"the {self._what} {quoted(name)} exists already")
        self._offered[caller, name] = value
        self._changed.set()
        self._changed = asyncio.Event()
        try:
            yield
        finally:
            del self._offered[caller, name]

    async def find[T](self, caller: str, name: str, kind: type[T]) -> T:
        """Wait until an object is offered."""
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                while (caller, name) not in self._offered:
                    await self._changed.wait()
        except TimeoutError:
            raise InvalidError(f"the client has opened no {self._what} {quoted(name)}") from None
        value = self._offered[caller, name]
        assert isinstance(value, kind)
        return value
