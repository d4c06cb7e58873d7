"""Waits for a target that is away, so that an outage of some minutes only delays a job."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import structlog

from manager.controllers.backups.backends.base import Backend, Chunk
from proto.errors import ProviderError, TargetAwayError
from worker.backups.activity import get_activity

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


WAIT_SECONDS_MAX = 600.0
"""How long a request is repeated. restic gives one up after 15 minutes."""
_FIRST_PAUSE_SECONDS, _PAUSE_SECONDS = 1.0, 10.0


class Retrier:
    """Repeats the requests of one job. After it has given one up, the others fail at once."""

    def __init__(
        self, *, is_enabled: bool, confirm: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """Show waits in the present job's `Activity`. `confirm` raises if that has to end."""
        self._is_enabled, self._confirm, self._activity = is_enabled, confirm, get_activity()

    def disable(self) -> None:
        """Let all further errors stand."""
        self._is_enabled = False

    async def run[T](
        self, request: Callable[[], Awaitable[T]], can_repeat: Callable[[], bool] = lambda: True
    ) -> T:
        """Return the result of a request, once the target is there."""
        loop, pause, key = asyncio.get_running_loop(), _FIRST_PAUSE_SECONDS, object()
        deadline = loop.time() + WAIT_SECONDS_MAX
        try:
            while True:
                try:
                    return await request()
                except TargetAwayError as error:
                    if not can_repeat():
                        raise
                    self._is_enabled &= loop.time() < deadline
                    if not self._is_enabled:
                        raise
                    if not self._activity.obstacles:
                        log.warning("backup_target_awaited", error=error.message)
                    self._activity.obstacles[key] = error.message
                # All jobs try at the same moments, and so share one attempt to connect. A firewall
                # may block a client that makes six in 30 s.
                await asyncio.sleep(pause - loop.time() % pause)
                pause = _PAUSE_SECONDS
                if self._confirm is not None:
                    await self._confirm()
        finally:
            self._activity.obstacles.pop(key, None)


class RetryingBackend:
    """A `Backend` that waits for its target.

    Attributes:
        may_be_full: whether the target has refused a write. SFTP and some providers have no
            error of their own for a lack of space.
    """

    def __init__(self, backend: Backend, retrier: Retrier) -> None:
        """Pass all operations on; each of them may be repeated."""
        self._backend, self._retrier, self._retry = backend, retrier, retrier.run
        self.chunk_bytes = backend.chunk_bytes
        self.may_be_full = False

    async def _add(self, request: Callable[[], Awaitable[None]]) -> None:
        try:
            await request()
        except ProviderError as error:
            self.may_be_full |= not isinstance(error, TargetAwayError)
            raise

    async def list_sizes(self, path: str, *, is_recursive: bool = False) -> dict[str, int]:
        """Return the entries of a directory."""
        return await self._retry(partial(self._backend.list_sizes, path, is_recursive=is_recursive))

    async def read(self, path: str, offset: int, length: int) -> Chunk | None:
        """Return a range of a file; None if the file is missing."""
        return await self._retry(partial(self._backend.read, path, offset, length))

    async def write(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a file. Once a piece was taken, the caller has to send the file again."""
        is_untouched = True

        async def take() -> AsyncIterator[bytes]:
            nonlocal is_untouched
            is_untouched = False
            async for piece in pieces:
                yield piece

        def attempt() -> Awaitable[None]:
            return self._backend.write(path, size, take())

        await self._retry(partial(self._add, attempt), lambda: is_untouched)
        if not await self.can_sync():  # An outage may be a power cut, which takes this file.
            self._retrier.disable()

    async def delete(self, path: str, *, is_synced: bool = True) -> None:
        """Delete a file if it exists."""
        await self._retry(partial(self._backend.delete, path, is_synced=is_synced))

    async def create_directory(self, path: str) -> None:
        """Create a directory with its parents."""
        await self._retry(partial(self._add, partial(self._backend.create_directory, path)))

    async def delete_directory(self, path: str) -> None:
        """Delete a directory with all that is in it."""
        await self._retry(partial(self._backend.delete_directory, path))

    async def delete_leftovers(self) -> None:
        """Delete the interrupted uploads that listings have come across."""
        await self._retry(self._backend.delete_leftovers)

    async def can_sync(self) -> bool:
        """Tell whether the target can confirm that a file is on its disk."""
        return await self._retry(self._backend.can_sync)
