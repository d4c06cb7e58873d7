"""Counts what tasks take of their nodes, on a follower too, so that a new leader need not begin so.

With 500,000 tasks the count takes seconds, and no task can be placed until it is done.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from manager.store.store import Store
from manager.store.tasks.occupancy import needs_in
from manager.store.watch import Event, Resync, Watch
from proto.objects import Task
from scheduler import Usage

# How many tasks are counted or divided between two turns of other asyncio tasks.
COUNTED_MAX = 2000
# Fewer tasks are counted sooner than a leader is elected.
STANDBY_TASKS_MIN = 5000
# How long a follower lets changes gather, and how long it pauses during a count.
GATHER_SECONDS, PAUSE_SECONDS = 0.2, 0.02


async def count_usage(
    store: Store, watch: Watch, pause: Callable[[], Awaitable[None]], at_once: int
) -> tuple[Usage, list[Event]]:
    """Count the committed tasks; also return the events that were taken from the watch since."""
    usage = Usage((), lambda task: needs_in(store.head(), task))
    later: list[Event] = []
    for number, task in enumerate(store.view().tasks, 1):
        usage.apply(None, task)
        if not number % at_once:
            await pause()
            later += watch.drain()
    return usage, later


class Standby:
    """Keeps the count of a large cluster up to date, until an orchestrator takes it over."""

    def __init__(self, store: Store) -> None:
        """Follow `store`; nothing is counted before `run`."""
        self._store = store
        self._watch: Watch | None = None
        self._usage: Usage | None = None

    async def run(self) -> None:
        """Run until cancelled, or until the count has been taken."""
        async with self._store.watch(Task) as watch:
            self._watch = watch
            try:
                while self._watch is not None:
                    self._apply(watch.drain())
                    if self._usage is None and len(self._store.view().tasks) >= STANDBY_TASKS_MIN:
                        self._usage, later = await count_usage(
                            self._store, watch, lambda: asyncio.sleep(PAUSE_SECONDS), COUNTED_MAX
                        )
                        self._apply(later)
                    elif (events := await anext(watch, None)) is None:
                        return
                    else:
                        self._apply(events)
                        await asyncio.sleep(GATHER_SECONDS)
            finally:
                self._watch = self._usage = None

    def take(self) -> Usage | None:
        """Give away the count for the committed state of this moment; None if there is none."""
        if self._watch is None:
            return None
        self._apply(self._watch.drain())
        usage, self._usage, self._watch = self._usage, None, None
        return usage

    def _apply(self, events: Iterable[Event]) -> None:
        for event in events:
            if self._usage is None or isinstance(event, Resync):
                self._usage = None
                return
            old, new = event.old, event.new
            assert old is None or isinstance(old, Task)
            assert new is None or isinstance(new, Task)
            self._usage.apply(old, new)
