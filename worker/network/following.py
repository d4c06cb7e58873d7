"""Applies the managers' updates of the cluster's networks, while the session goes on.

When a hundred tasks start, a hundred updates come within a second, and each changes the rules of
every container on the network. So what comes while the kernel is busy is applied together, and the
busier it is, the longer is the pause before the next time.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from proto.ids import ContainerID
from proto.networking.networks import NetworkUpdate, merged
from proto.routing.proxy import Target

PAUSE_SHARE = 2.0
"""How long to pause after an update, as a multiple of the time that it took."""
PAUSE_SECONDS_MAX = 0.2
"""So much later does a new task have clients at most, and is one stopped that has to go."""
CROWD_TASKS_MIN = 16
"""While so many tasks are starting, the longer pauses below apply. Otherwise the work would grow
with the square of their number."""
CROWD_PAUSE_SHARE = 20.0
CROWD_PAUSE_SECONDS_MAX = 2.0


class NetworkFollower:
    """Applies updates in their order, one at a time.

    Attributes:
        followed: how many updates it was given.
        routes_changed: set when the routed ports may have changed, for one reader who clears it.
    """

    def __init__(
        self,
        apply: Callable[[NetworkUpdate], Awaitable[None]],
        count_starting: Callable[[], int] = int,
    ) -> None:
        """Begin without updates.

        Args:
            apply: deals with failures itself.
            count_starting: returns how many of the node's tasks are not running yet.
        """
        self._count_starting = count_starting
        self._apply = apply
        # Each with the number of the last update in it.
        self._waiting: list[tuple[int, NetworkUpdate]] = []
        self.followed = self._applied = 0
        self._working: asyncio.Task[None] | None = None
        # Up to which number there is no pause, as somebody waits for it.
        self._urgent = 0
        self._is_urgent = asyncio.Event()
        self._has_applied = asyncio.Event()
        self._targets: dict[ContainerID, list[Target]] = {}
        self.routes_changed = asyncio.Event()

    def follow(self, update: NetworkUpdate) -> None:
        """Apply an update as soon as the earlier ones are applied."""
        self.followed += 1
        if update.is_complete or update.proxy_access is not None:
            self.routes_changed.set()
            self._targets = {}
            for target in update.proxy_access.targets if update.proxy_access else ():
                self._targets.setdefault(target.container_id, []).append(target)
        both = merged(self._waiting[-1][1], update) if self._waiting else None
        if both is not None:
            del self._waiting[-1]
        self._waiting.append((self.followed, both or update))
        if self._working is None or self._working.done():
            self._working = asyncio.create_task(self._work())

    @property
    def is_settled(self) -> bool:
        """Whether all present updates are applied."""
        return self._applied >= self.followed

    async def settle(self, seconds: float) -> None:
        """Have all present updates applied at once, and wait for it for some seconds at most."""
        if not self.is_settled:
            self._urgent = self.followed
            self._is_urgent.set()
        await self.reach(self.followed, seconds)

    async def reach(self, wanted: int, seconds: float) -> None:
        """Wait until so many updates are applied, but no longer than for some seconds."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._applied < wanted:
                    await self._has_applied.wait()

    @property
    def has_routes(self) -> bool:
        """Whether a route leads to any container of this node."""
        return bool(self._targets)

    def routed_ports(self, container_id: ContainerID) -> frozenset[int]:
        """Return the ports of a container to which routes lead."""
        return frozenset(target.port for target in self._targets.get(container_id, ()))

    async def reach_targets(self, container_id: ContainerID, seconds: float) -> None:
        """Wait until proxies can reach a container if it is routed, for some seconds at most."""
        if container_id not in self._targets:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not all(target.number for target in self._targets.get(container_id, ())):
                    await self._has_applied.wait()
                await self.reach(self.followed, seconds)

    async def _work(self) -> None:
        loop = asyncio.get_running_loop()
        while self._waiting:
            begun = loop.time()
            number, update = self._waiting.pop(0)
            try:
                await self._apply(update)
            finally:
                self._applied = number
                self._has_applied.set()
                self._has_applied = asyncio.Event()
            if self._applied >= self._urgent:
                self._is_urgent.clear()
            took = loop.time() - begun
            await self._pause(min(took * PAUSE_SHARE, PAUSE_SECONDS_MAX))
            end = begun + min(took * CROWD_PAUSE_SHARE, CROWD_PAUSE_SECONDS_MAX)
            while loop.time() < end and not self._is_urgent.is_set() and self.is_crowded():
                await self._pause(min(end - loop.time(), PAUSE_SECONDS_MAX))

    def is_crowded(self) -> bool:
        """Tell whether so many tasks are starting that changes should be applied in batches."""
        return self._count_starting() >= CROWD_TASKS_MIN

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._is_urgent.wait()
