"""Holds back assignments that end tasks, until this node sends those tasks no more clients.

The session goes on meanwhile. If it waited for a slow kernel, it would not notice that its manager
is gone, and the node would be marked down.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from worker.api import AssignmentMessage, CompleteAssignments
from worker.network.following import NetworkFollower

HOLD_SECONDS_MAX = 5.0
"""Counts from a message's arrival, so the queue has only the messages of this time."""


class HeldAssignments:
    """Passes assignments on in their order, also across sessions."""

    def __init__(
        self,
        networks: NetworkFollower,
        obey: Callable[[AssignmentMessage], None],
        report_bug: Callable[[Exception], None],
    ) -> None:
        """Begin without messages; `report_bug` gets what `obey` raises for a held one."""
        self._networks, self._obey, self._report_bug = networks, obey, report_bug
        self._held: deque[tuple[float, AssignmentMessage]] = deque()
        self._releasing: asyncio.Task[None] | None = None

    def add(self, message: AssignmentMessage) -> None:
        """Pass a message on now, or after the earlier changes of the networks."""
        if not self._held and (self._networks.is_settled or not _may_end_tasks(message)):
            self._obey(message)
            return
        self._held.append((asyncio.get_running_loop().time() + HOLD_SECONDS_MAX, message))
        if self._releasing is None or self._releasing.done():
            self._releasing = asyncio.create_task(self._release())

    def discard(self) -> None:
        """Forget the held messages, since the agent stops or its node was removed."""
        self._held.clear()
        if self._releasing is not None:
            self._releasing.cancel()
            self._releasing = None

    async def _release(self) -> None:
        while self._held:
            deadline, message = self._held[0]
            if _may_end_tasks(message):
                await self._networks.settle(deadline - asyncio.get_running_loop().time())
            self._held.popleft()
            try:
                self._obey(message)
            except Exception as bug:  # noqa: BLE001 -- the agent's supervisor gets it
                self._report_bug(bug)


def _may_end_tasks(message: AssignmentMessage) -> bool:
    return isinstance(message, CompleteAssignments) or message.is_ending_tasks
