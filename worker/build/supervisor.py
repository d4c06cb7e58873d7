"""Starts the builder process when it is needed, and stops it when it has been idle for a while.

This is all of the builder that a daemon imports until its first build.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from proto.errors import UnavailableError
from worker.build.daemon import DigestOf, Fetch, Publish
from worker.build.settings import IDLE_SECONDS, BuilderSettings
from worker.images.store import ImageStore
from worker.standalone.containers import StandaloneContainers

if TYPE_CHECKING:
    from worker.build.host.child import BuilderChild


class BuildSupervisor:
    """The daemon's handle on its builder process.

    Attributes:
        publish: enters images into the cluster's store.
        fetch: brings an image of the cluster's store to this node; returns its ID, or None if the
            store has no such name.
        fetch_granted: the same for an image that a manager has let this node read, by digest.
        digest_of: looks a name up in the cluster's store.
        make_room: frees disk space if that is short; it is called before each use.
        uses: how many uses have ended.
        idle_seconds: how long an unused process stays.
    """

    def __init__(
        self,
        settings: BuilderSettings,
        images: ImageStore,
        standalone: StandaloneContainers | None,
        *,
        program: str,
    ) -> None:
        """Begin without a process. A node without `standalone` cannot build."""
        self.settings = settings
        self.images = images
        self.publish: Publish | None = None
        self.fetch: Fetch | None = None
        self.fetch_granted: Fetch | None = None
        self.digest_of: DigestOf | None = None
        self.make_room: Callable[[], Awaitable[None]] | None = None
        self.uses = 0
        self.idle_seconds = IDLE_SECONDS
        self._standalone = standalone
        self._program = program
        self._child: BuilderChild | None = None
        self._lock = asyncio.Lock()
        self._users = 0
        self._is_closed = False
        self._timer: asyncio.TimerHandle | None = None
        self._chores: set[asyncio.Task[None]] = set()

    @property
    def has_cache(self) -> bool:
        """Whether this node has ever built."""
        return self._standalone is not None and Path(self.settings.state_dir).exists()

    @property
    def is_in_use(self) -> bool:
        """Whether a build or another request is running."""
        return self._users > 0

    def start(self) -> None:
        """Begin to remove what the builder of a killed daemon has left."""
        if self._has_leftovers():
            self._begin(self._recover)

    def _has_leftovers(self) -> bool:
        settings = self.settings
        return self._standalone is not None and (
            Path(settings.run_dir).exists()
            or any((*settings.work_dir.glob("*"), *settings.scratch_dir.glob("*")))
            or bool(self._standalone.runtime.containers_below(settings.steps_cgroup))
        )

    @asynccontextmanager
    async def use(self) -> AsyncIterator[Path]:
        """Provide the socket of the builder process, which is not stopped during the block.

        Raises:
            SwarmError: the process cannot be started.
        """
        self._users += 1
        if self._timer is not None:
            self._timer.cancel()
        try:
            if self.make_room is not None:
                await self.make_room()
            await self._ensure_running()
            yield self.settings.socket
        finally:
            self.uses += 1
            self._users -= 1
            if not self._users and not self._is_closed:
                loop = asyncio.get_running_loop()
                self._timer = loop.call_later(self.idle_seconds, self._begin, self._stop_if_idle)

    async def close(self) -> None:
        """Cancel all builds, and stop the process."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        await asyncio.gather(*self._chores)
        async with self._lock:
            await self._stop()

    def _begin(self, chore: Callable[[], Awaitable[None]]) -> None:
        async def locked() -> None:
            async with self._lock:
                await chore()

        task = asyncio.create_task(locked())
        self._chores.add(task)
        task.add_done_callback(self._chores.discard)

    async def _ensure_running(self) -> None:
        from worker.build.host.child import BuilderChild  # noqa: PLC0415 -- on first use

        if self._standalone is None:
            raise UnavailableError("this daemon only runs swarm tasks, and cannot build images")
        async with self._lock:
            if self._is_closed:
                raise UnavailableError("cannot build: the daemon is stopping")
            if self._child is None or not self._child.is_running:
                await self._stop()
                if self._has_leftovers():
                    await self._recover()
                self._child = BuilderChild(self, self._standalone)
                await self._child.start(self._program)

    async def _recover(self) -> None:
        from worker.build.host.child import remove_leftovers  # noqa: PLC0415 -- after a crash

        assert self._standalone is not None
        if self._child is None:
            await remove_leftovers(self.settings, self._standalone.runtime)

    async def _stop_if_idle(self) -> None:
        if not self._users:
            await self._stop()

    async def _stop(self) -> None:
        if self._child is not None:
            await self._child.stop()
            self._child = None
