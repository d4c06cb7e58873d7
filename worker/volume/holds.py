"""Keeps new tasks from a volume while it is backed up or swapped, and knows which are frozen.

Nothing here is stored, so a daemon that starts holds nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterator
from pathlib import Path
from typing import Protocol

from proto.errors import PreconditionError
from proto.ids import ContainerID, TaskID

FROZEN_FILE = "frozen.json"
"""In the run directory, while a backup has frozen containers."""


REPLICAS_DIRECTORY = "replicas"
"""In the state directory, once the node has had a copy of a replicated volume."""


class VolumeGate(Protocol):
    """The node's copies of replicated volumes, by their IDs; see `worker.replication`."""

    async def wait_for_volumes(self, task_id: TaskID, volume_ids: Collection[str]) -> None:
        """Wait until this node owns some volumes, with their data and a lease."""

    async def fence_task(
        self, task_id: TaskID, namespace: str, volume_ids: Collection[str]
    ) -> None:
        """Let a task's network work only while its volumes have leases."""

    def owns(self, volume_id: str) -> bool:
        """Tell whether this node has the writable state of a volume."""

    def read_state(self, volume_id: str) -> contextlib.AbstractAsyncContextManager[Path]:
        """Provide a snapshot of a volume's present content."""

    def stage_state(
        self, volume_id: str, content: Path
    ) -> contextlib.AbstractAsyncContextManager[Callable[[], Awaitable[None]]]:
        """Copy a directory into a volume, and provide the function that makes it the state."""

    async def release_name(self, name: str) -> None:
        """Rename a copy from a former cluster that has a name, if there is one."""

    async def remove_orphan(self, volume_id: str, trashed_as: str = "") -> bool:
        """Remove a copy that the node's cluster does not have; tell whether the trash has it."""


def lack_gate() -> VolumeGate:
    """Stand for the gate of a node that cannot have replicated volumes."""
    raise PreconditionError("this node cannot keep replicated volumes")


class VolumeHolds:
    """The volumes that are held now."""

    def __init__(self) -> None:
        """Begin without any."""
        self._held: dict[str, asyncio.Event] = {}
        self._frozen: set[ContainerID] = set()
        self._checks: dict[object, tuple[ContainerID, asyncio.Event]] = {}

    def __bool__(self) -> bool:
        """Tell whether any volume is held."""
        return bool(self._held)

    @contextlib.contextmanager
    def hold(self, name: str) -> Iterator[None]:
        """Let the preparation of tasks with a volume wait during a block."""
        assert name not in self._held
        self._held[name] = asyncio.Event()
        try:
            yield
        finally:
            self._held.pop(name).set()

    async def wait_until_free(self, names: Collection[str]) -> None:
        """Wait until none of some volumes is held."""
        while held := [self._held[name] for name in names if name in self._held]:
            await held[0].wait()

    @contextlib.contextmanager
    def note_frozen(self, containers: Collection[ContainerID]) -> Iterator[None]:
        """Remember during a block that containers are frozen."""
        self._frozen.update(containers)
        for container, was_frozen in self._checks.values():
            if container in containers:
                was_frozen.set()
        try:
            yield
        finally:
            self._frozen.difference_update(containers)

    @contextlib.contextmanager
    def watch_freezing(self, container: ContainerID) -> Iterator[asyncio.Event]:
        """Provide an event that is set if a container is frozen at any time during a block."""
        key, was_frozen = object(), asyncio.Event()
        if container in self._frozen:
            was_frozen.set()
        self._checks[key] = container, was_frozen
        try:
            yield was_frozen
        finally:
            del self._checks[key]
