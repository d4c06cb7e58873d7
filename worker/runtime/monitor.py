"""Waits for the end of containers, by a pidfd for each container, without polling.

This watches conmon and not the container's own process: conmon ends after it has written the exit
code. If it ends without that, it was killed.
"""

from __future__ import annotations

import asyncio
import os

from proto.ids import ContainerID
from worker.runtime.linux import procfs


class Monitor:
    """Waits for processes; several callers that wait for the same container share a pidfd."""

    def __init__(self) -> None:
        self._watches: dict[ContainerID, tuple[int, int, int, asyncio.Future[None]]] = {}

    async def ended(self, container_id: ContainerID, pid: int, started: int) -> None:
        """Return when the process has ended; at once if it has ended already."""
        watch = self._watches.get(container_id)
        if watch is None:
            descriptor = procfs.open_pidfd(pid, started)
            if descriptor is None:
                return
            loop = asyncio.get_running_loop()
            watch = (descriptor, pid, started, loop.create_future())
            self._watches[container_id] = watch
            loop.add_reader(descriptor, self._fire, container_id)
        # The future is shielded, as the cancellation of one caller must not affect the others.
        await asyncio.shield(watch[3])

    def _fire(self, container_id: ContainerID) -> None:
        descriptor, pid, started, future = self._watches.pop(container_id)
        asyncio.get_running_loop().remove_reader(descriptor)
        os.close(descriptor)
        procfs.reap(pid, started)
        if not future.done():
            future.set_result(None)

    def close(self) -> None:
        """Stop watching; waiting callers are cancelled."""
        while self._watches:
            _, (descriptor, _, _, future) = self._watches.popitem()
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)
            future.cancel()
