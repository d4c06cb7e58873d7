"""The leader's loop for stacks that follow git. Each round decides from the stored state."""

from __future__ import annotations

import asyncio

from manager.controllers.context import Context
from manager.controllers.git import work
from manager.git.deployments import choose_turns
from manager.git.polls import find_collection
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import get_source
from proto.objects import BackupKeys, GitDeployment, StackSource
from proto.system.waiting import until_first
from worker.files import tree

POLLS_MAX = 32
"""How many repositories are polled at once; half for one collection."""
DEPLOYMENTS_MAX = 4
"""How many deployments run at once; the others wait, previews last."""
REMOVALS_MAX = 2
_RETRY = Retry("work_not_recorded", 1.0, 15.0, "info")


async def keep_following(context: Context) -> None:
    """Poll repositories, deploy their commits and remove previews, until cancelled."""
    await asyncio.to_thread(tree.remove, work.find_workspace(context))
    await _Follower(context).run()


class _Follower:
    """The keys of its queues are the names of stacks."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._store = context.manager.store
        self._loop = Reconciler(self._reconcile, _RETRY)
        self._polls = WorkQueue(
            self._poll,
            _RETRY,
            runs_max=POLLS_MAX,
            find_holder=lambda stack: find_collection(self._store.view(), stack),
        )
        self._deployments = WorkQueue(
            self._deploy, _RETRY, runs_max=DEPLOYMENTS_MAX, on_finish=self._loop.wake
        )
        self._removals = WorkQueue(
            self._remove, _RETRY, runs_max=REMOVALS_MAX, on_finish=self._loop.wake
        )
        self._turns: dict[str, str] = {}

    async def run(self) -> None:
        await until_first(
            self._loop.run(self._store.watch(StackSource, GitDeployment, BackupKeys)),
            self._polls.run(),
            self._deployments.run(),
            self._removals.run(),
        )

    async def _reconcile(self) -> Result:
        view = self._store.view()
        sources = [] if awaits_takeover(view) else list(view.table(StackSource))
        self._turns = {}
        for source, row in choose_turns(view, DEPLOYMENTS_MAX) if sources else ():
            self._turns.setdefault(source.id, row.id)
        # A preview that loses its turn keeps its row, and starts again as after a change of leader.
        self._deployments.set_keys(self._turns, cancel=True)
        self._removals.set_keys({row.id: None for row in sources if row.ending_since})
        self._polls.set_keys(
            {
                row.id: (row.created_at, row.wakes, row.spec.interval_seconds)
                for row in sources
                if not row.parent
            }
        )
        await asyncio.to_thread(work.remove_caches, self._context, list(view.table(StackSource)))
        return IDLE

    async def _poll(self, stack: str) -> Result:
        if (source := get_source(self._store.view(), stack)) is None:
            return DONE
        due_at = self._context.clock.monotonic() + source.spec.interval_seconds
        await work.poll(self._context, source)
        return due_at - self._context.clock.monotonic()

    async def _deploy(self, stack: str) -> Result:
        for source, row in choose_turns(self._store.view(), DEPLOYMENTS_MAX):
            if row.id == self._turns.get(stack):
                await work.deploy(self._context, source, row)
        return DONE

    async def _remove(self, stack: str) -> Result:
        source = get_source(self._store.view(), stack)
        if source is None or not source.ending_since:
            return DONE
        return await work.remove_preview(self._context, source)
