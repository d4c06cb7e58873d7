"""The leader's loop for stacks that follow git. Each round decides from the stored state."""

from __future__ import annotations

import asyncio
import math
from functools import partial

from manager.controllers.context import Context
from manager.controllers.git import work
from manager.controllers.git.workers import Waker, Workers
from manager.git.deployments import choose_turns
from manager.store import View
from manager.store.backups import awaits_takeover
from proto.objects import BackupKeys, GitDeployment, StackSource
from worker.files import tree

POLLS_MAX = 16
DEPLOYMENTS_MAX = 4
"""How many deployments run at once; the others wait, previews last."""
REMOVALS_MAX = 2


async def keep_following(context: Context) -> None:
    """Poll repositories, deploy their commits and remove previews, until cancelled."""
    await asyncio.to_thread(tree.remove, work.find_workspace(context))
    store = context.manager.store
    async with (
        store.watch(StackSource, GitDeployment, BackupKeys) as watch,
        asyncio.TaskGroup() as group,
    ):
        waker = Waker(group, watch)
        follower = _Follower(context, waker)
        while True:
            await waker.wait(follower.start_due(store.view()))


class _Follower:
    def __init__(self, context: Context, waker: Waker) -> None:
        self._context = context
        self._polls = Workers(waker, POLLS_MAX)
        self._deployments = Workers(waker, DEPLOYMENTS_MAX)
        self._removals = Workers(waker, REMOVALS_MAX)
        # By stack, when its last poll began, and how often it had been woken then.
        self._polled: dict[str, tuple[float, tuple[float, int]]] = {}

    def start_due(self, view: View) -> float:
        """Start what is due, and return the seconds until the next poll."""
        if awaits_takeover(view):
            return math.inf
        self._start_deployments(view)
        return self._start_polls(view)

    def _start_deployments(self, view: View) -> None:
        turns = choose_turns(view, DEPLOYMENTS_MAX)
        # A preview that loses its turn keeps its row, and starts again as after a change of leader.
        self._deployments.cancel_unless(lambda row_id: any(row.id == row_id for _, row in turns))
        for source, row in turns:
            self._deployments.start(
                source.id, partial(work.deploy, self._context, source, row), row.id
            )
        for source in view.table(StackSource):
            if source.ending_since:
                self._removals.start(source.id, partial(work.remove_preview, self._context, source))

    def _start_polls(self, view: View) -> float:
        now, seconds = self._context.clock.monotonic(), math.inf
        sources = {row.id: row for row in view.table(StackSource).find("parent", "")}
        self._polled = {stack: last for stack, last in self._polled.items() if stack in sources}

        def find_due_time(source: StackSource) -> float:
            began, wakes = self._polled.get(source.id, (0.0, None))
            is_woken = wakes != (source.created_at, source.wakes)
            return -math.inf if is_woken else began + source.spec.interval_seconds

        for source in sorted(sources.values(), key=find_due_time):
            if (left := find_due_time(source) - now) > 0:
                return min(seconds, left)
            if self._polls.start(source.id, partial(work.poll, self._context, source)):
                self._polled[source.id] = now, (source.created_at, source.wakes)
        return seconds  # The end of a poll begins another round.
