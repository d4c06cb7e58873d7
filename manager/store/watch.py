"""Watches: the committed state at one moment, then every later change, without a gap.

The events of one transaction come together, in one tuple. A watcher that falls behind by more than
`WATCH_EVENTS_MAX` events does not get them any more, but a `Resync` with the whole present state;
the events that follow are those since that state. Watchers should take events as a sign that there
is something to do, and decide what to do from a view of the state.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from types import TracebackType
from typing import Self

import msgspec

from manager.store.tables import TABLES, View, table_position
from proto.objects import Object
from proto.system.waiting import Changes

WATCH_EVENTS_MAX = 10_000
_BATCH_SECONDS = 0.01
_BURST_WAKEUPS = 8


class Created(msgspec.Struct, frozen=True, gc=False):
    """An object was created."""

    new: Object
    old: None = None


class Updated(msgspec.Struct, frozen=True, gc=False):
    """An object changed."""

    old: Object
    new: Object


class Deleted(msgspec.Struct, frozen=True, gc=False):
    """An object was removed."""

    old: Object
    new: None = None


class Resync(msgspec.Struct, frozen=True, gc=False):
    """The watcher has missed events and must start again from the state `view`."""

    view: View


Change = Created | Updated | Deleted
Event = Change | Resync


class Watch:
    """Events from the store: `async with store.watch(Task) as watch`, `async for events in watch`.

    The watch begins when its context is entered. It ends when the store is closed. Only one asyncio
    task may iterate over it.

    Attributes:
        view: the state when the watch began, or that of the last `Resync`.
    """

    def __init__(
        self,
        kinds: tuple[type[Object] | str, ...],
        *,
        committed: Callable[[], View],
        enter: Callable[[Watch], None],
        leave: Callable[[Watch], None],
    ) -> None:
        self.view = committed()
        self._kinds = frozenset(TABLES[table_position(kind)].kind for kind in kinds)
        self._committed = committed
        self._enter = enter
        self._leave = leave
        self._batches: deque[tuple[Change, ...]] = deque()
        self._event_count = 0
        self._must_resync = False
        self._is_closed = False
        self._waiter: asyncio.Future[None] | None = None
        self._batched_kind: type[Object] | None = None
        # Each wake-up for that kind moves this on by `_BATCH_SECONDS`, as in a leaky bucket.
        self._budget_used_until = float("-inf")
        self._timer: asyncio.TimerHandle | None = None

    def batch_bursts(self, kind: type[Object]) -> None:
        """In a long burst of changes of one type, wake the consumer once in `_BATCH_SECONDS`.

        Any other event wakes it at once. Only the wake-up waits: events are queued as always.
        """
        self._batched_kind = kind

    async def __aenter__(self) -> Self:
        self.view = self._committed()
        self._enter(self)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._leave(self)
        self.close()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> tuple[Event, ...]:
        assert self._waiter is None, "a watch has one consumer"
        while not self._is_closed and not self._batches and not self._must_resync:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        if self._is_closed:
            raise StopAsyncIteration
        if self._must_resync:
            self._must_resync = False
            self.view = self._committed()
            return (Resync(self.view),)
        events = self._batches.popleft()
        self._event_count -= len(events)
        return events

    @property
    def has_missed_events(self) -> bool:
        """Whether the next event is a `Resync`."""
        return self._must_resync

    def drain(self) -> tuple[Event, ...]:
        """Return all events that are queued now, without waiting."""
        if self._must_resync:
            self._must_resync = False
            self.view = self._committed()
            return (Resync(self.view),)
        events = tuple(change for batch in self._batches for change in batch)
        self._batches.clear()
        self._event_count = 0
        return events

    def wants(self, kinds: frozenset[type]) -> bool:
        """Tell whether it is for any of these types of objects."""
        return not self._kinds or not self._kinds.isdisjoint(kinds)

    def publish(self, changes: tuple[Change, ...]) -> None:
        """Queue the changes of a committed transaction; only the store calls this."""
        if self._must_resync:
            return
        if self._kinds:
            kinds = self._kinds
            changes = tuple([one for one in changes if type(one.new or one.old) in kinds])
        if not changes:
            return
        if self._event_count + len(changes) > WATCH_EVENTS_MAX:
            self.resync()
            return
        self._batches.append(changes)
        self._event_count += len(changes)
        if self._waiter is None or self._waiter.done():
            return
        kind = self._batched_kind
        if kind is None or any(type(change.new or change.old) is not kind for change in changes):
            self._wake()
        elif self._timer is None:
            self._wake_within_budget(self._waiter.get_loop())

    def _wake_within_budget(self, loop: asyncio.AbstractEventLoop) -> None:
        now = loop.time()
        used_until = max(self._budget_used_until, now) + _BATCH_SECONDS
        limit = now + _BURST_WAKEUPS * _BATCH_SECONDS
        self._budget_used_until = min(used_until, limit + _BATCH_SECONDS)
        if used_until <= limit:
            self._wake()
        else:
            self._timer = loop.call_later(self._budget_used_until - limit, self._wake)

    def resync(self) -> None:
        """Queue a `Resync` in place of all other events: a snapshot has replaced the state."""
        self._batches.clear()
        self._event_count = 0
        self._must_resync = True
        self._wake()

    def close(self) -> None:
        """End the iteration."""
        self._is_closed = True
        self._wake()

    def _wake(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class RowChanges:
    """Lets many callers wait, each for a change of one object.

    The store publishes changes to it as it does to a `Watch`. While nobody waits, that costs next
    to nothing.
    """

    def __init__(self) -> None:
        """Begin without anybody who waits."""
        self._changes: Changes[str] = Changes()

    def next(self, row_id: str) -> asyncio.Future[None]:
        """Return a future that is done when the object with this ID may have changed."""
        return self._changes.next(row_id)

    def publish(self, changes: tuple[Change, ...]) -> None:
        """Resolve the futures of those who wait for one of these objects."""
        if self._changes:
            for change in changes:
                row = change.old if change.new is None else change.new
                self._changes.notify(row.id)

    def resync(self) -> None:
        """Resolve all futures: a snapshot has replaced the state."""
        self._changes.notify_all()

    def close(self) -> None:
        """Do nothing: no object changes any more, so the futures stay as they are."""
