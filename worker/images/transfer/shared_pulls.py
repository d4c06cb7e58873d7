"""Shares pulls: several tasks that need the same image wait for one download.

When a service with many replicas is created, all its tasks on a node need the same image at the
same time. A download goes on as long as at least one task waits for it. Only a few images are
downloaded from each registry at the same time. Downloads from other registries do not wait for
these, as a registry may not answer. Tasks share a download only if they have the same credentials:
nobody gets an image, or an error, by those of another service.

A registry may be away, or refuse more requests for some hours. If the node has another version of
the image, for example that of the last deployment, the download waits for the registry, and tries
again from time to time. Else the error goes to the callers, so that the managers may choose a node
that has the image.

The check of a tag that this node has is shared in the same way. It is tried once, and waits for
other downloads only if the tag has moved.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

import structlog

from proto.errors import UnavailableError
from proto.images.references import registry_of
from proto.objects import RegistryAuth
from proto.system.backoff import Backoff
from worker.images.api import Image, ProgressMessage
from worker.images.work import await_shielded

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: Docker's `max-concurrent-downloads` (3, of layers; here of images of one registry).
PULLS_MAX = 3

AWAY_SECONDS_MIN, AWAY_SECONDS_MAX = 5.0, 60.0
"""The pause before the second attempt, which doubles up to the second number."""

PullImage = Callable[
    [str, RegistryAuth | None, Callable[[ProgressMessage], None]], Awaitable[Image]
]
CheckTag = Callable[
    [str, RegistryAuth | None, Callable[[ProgressMessage], None], asyncio.Semaphore],
    Awaitable[Image],
]


class _Pull:
    """A download, the number of callers that wait for it, and what it is waiting for."""

    def __init__(self, registry: str) -> None:
        self.registry = registry
        self.waiters = 0
        self.doing = f"{PULLS_MAX} other images of {registry} to be downloaded"
        self.work: asyncio.Task[Image] | None = None


class SharedPulls:
    """Downloads images: each reference only once, and a few at a time from each registry."""

    def __init__(
        self, pull: PullImage, has_repository: Callable[[str], bool], check: CheckTag | None = None
    ) -> None:
        """Create the object.

        Args:
            pull: downloads an image, and gets a function for its progress.
            has_repository: tells whether this node has an image of the same repository.
            check: pulls a tag that this node has; it holds the semaphore while it downloads.
        """
        self._check = check
        self._pull = pull
        self._has_repository = has_repository
        self._rooms: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._pulls: dict[tuple[str, RegistryAuth | None, bool], _Pull] = {}

    def beside(
        self, pull: PullImage, has_repository: Callable[[str], bool], check: CheckTag
    ) -> SharedPulls:
        """Return pulls for tasks with other rights, which count against the same limits."""
        other = SharedPulls(pull, has_repository, check)
        other._rooms = self._rooms
        return other

    async def pull(
        self, ref: str, auth: RegistryAuth | None = None, *, is_check: bool = False
    ) -> Image:
        """Download an image, or wait for a running download; all callers get the same error."""
        shared = self._pulls.get((ref, auth, is_check))
        if shared is None:
            shared = self._pulls[ref, auth, is_check] = _Pull(registry_of(ref))
            shared.work = asyncio.create_task(self._work(ref, auth, shared, is_check=is_check))
            # The error is for the callers that still wait, of which there may be none.
            shared.work.add_done_callback(lambda work: work.cancelled() or work.exception())
        assert shared.work is not None
        shared.waiters += 1
        try:
            return await await_shielded(shared.work)
        finally:
            shared.waiters -= 1
            if not shared.waiters:
                shared.work.cancel()
                if self._pulls.get((ref, auth, is_check)) is shared:
                    del self._pulls[ref, auth, is_check]

    def awaited(self, ref: str, auth: RegistryAuth | None = None, *, is_check: bool = False) -> str:
        """Return what a download is waiting for, to follow "waiting for" in a message."""
        shared = self._pulls.get((ref, auth, is_check))
        return f"image {ref}" if shared is None else shared.doing

    async def _work(
        self, ref: str, auth: RegistryAuth | None, shared: _Pull, *, is_check: bool
    ) -> Image:
        room = self._rooms.get(shared.registry)
        if room is None:
            room = self._rooms[shared.registry] = asyncio.Semaphore(PULLS_MAX)
        asked = f"the registry {shared.registry} to send image {ref}"

        def note(progress: ProgressMessage) -> None:
            # The progress of a single layer changes all the time, so it is not part of the text.
            shared.doing = asked if progress.id else f"{asked} ({progress.status})"

        if is_check and self._check is not None:
            shared.doing = asked
            return await self._check(ref, auth, note, room)
        backoff = Backoff(AWAY_SECONDS_MIN, AWAY_SECONDS_MAX)
        while True:
            async with room:
                shared.doing = asked
                try:
                    return await self._pull(ref, auth, note)
                except UnavailableError as error:
                    if not self._has_repository(ref):
                        raise
                    shared.doing = f"{asked}: {error.message}"
                    log.info(
                        "registry_awaited", image=ref, reason=error.message, seconds=backoff.seconds
                    )
            await asyncio.sleep(backoff.next_seconds())
