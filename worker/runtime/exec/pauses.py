"""Keeps the pauses of a container apart from each other, and from the start of its commands.

An OCI runtime refuses to run a command in a frozen container, and the end of one pause would thaw
the container in the middle of another.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection

from proto.ids import ContainerID

_START_SECONDS = 1.0
"""A command that has not ended after this time is assumed to be inside its container."""


class Pauses:
    """The containers that are reserved for a pause, and the commands that are starting."""

    def __init__(self) -> None:
        """Begin without any."""
        self._reserved: dict[ContainerID, asyncio.Event] = {}
        self._starting: dict[asyncio.Event, ContainerID] = {}

    async def _wait_until_free(self, containers: Collection[ContainerID]) -> None:
        while ends := [self._reserved[key] for key in containers if key in self._reserved]:
            await ends[0].wait()

    @contextlib.asynccontextmanager
    async def reserve(self, containers: Collection[ContainerID]) -> AsyncIterator[None]:
        """Let new commands and other pauses of some containers wait during a block."""
        await self._wait_until_free(containers)
        has_ended = asyncio.Event()
        self._reserved |= dict.fromkeys(containers, has_ended)
        try:
            for has_started, container in list(self._starting.items()):
                if container in containers:
                    await has_started.wait()
            yield
        finally:
            for container in set(containers):
                del self._reserved[container]
            has_ended.set()

    @contextlib.asynccontextmanager
    async def admit_command(self, container: ContainerID) -> AsyncIterator[None]:
        """Wait for the end of a pause, and delay the next while a block starts a command."""
        await self._wait_until_free([container])
        has_started = asyncio.Event()
        self._starting[has_started] = container
        timer = asyncio.get_running_loop().call_later(_START_SECONDS, has_started.set)
        try:
            yield
        finally:
            timer.cancel()
            del self._starting[has_started]
            has_started.set()
