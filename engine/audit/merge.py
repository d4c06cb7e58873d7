"""Reads the audit logs of all managers as one.

Stored records are merged by time, and new ones are passed on as they arrive. A forwarded request
has a record on the manager that the caller asked, and a copy on the leader; the copy is shown only
if that first manager cannot be read. Such a manager causes a warning, not an error.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence

from engine.audit.log import Records
from engine.audit.record import AuditRecord, Notice, Selection
from proto.errors import SwarmError
from proto.sessions.managers import ManagerPeer
from proto.text import printable

RETRY_SECONDS = 2.0
"""How often a reader that follows tries a failed manager again, and looks for new managers."""
_AHEAD_MAX = 256
_COPIES_KEPT_MAX = 10_000
_REASON_CHARACTERS_MAX = 300

Line = AuditRecord | Notice
Opener = Callable[[ManagerPeer, Selection], Records]
Managers = Callable[[], Mapping[ManagerPeer, str]]
"""Returns the current managers with their names."""


class _Feed:
    """Reads one manager's log. Its stored records end with a `Notice`; new ones go to `news`."""

    def __init__(
        self, name: str, open_: Callable[[Selection], Records], news: asyncio.Queue[Line] | None
    ) -> None:
        self._name = name
        self._open = open_
        self._news = news
        self.stored: asyncio.Queue[Line] = asyncio.Queue(_AHEAD_MAX)
        self.is_failing = False

    async def run(self, selection: Selection, sink: asyncio.Queue[Line]) -> None:
        while True:
            reason = "its stream has ended"
            try:
                async with contextlib.aclosing(self._open(selection)) as records:
                    async for record in records:
                        if self.is_failing:
                            self.is_failing = False
                            await sink.put(Notice(f"manager {self._name} is readable again"))
                        if record is not None:
                            await sink.put(record)
                            # After a failure, the feed resumes here.
                            selection = Selection(record.time, selection.user)
                        elif sink is self.stored:
                            await sink.put(Notice(is_current=True))
                            if self._news is None:
                                return
                            sink = self._news
            except SwarmError as error:
                reason = printable(error.message, _REASON_CHARACTERS_MAX)
            if not self.is_failing:
                self.is_failing = True
                warning = f"cannot read the audit log of manager {self._name}: {reason}"
                await sink.put(Notice(warning))
            if self._news is None:
                return
            sink = self._news
            await asyncio.sleep(RETRY_SECONDS)


class MergedLog:
    """The logs of all managers, for one reader."""

    def __init__(
        self,
        managers: Managers,
        open_: Opener,
        selection: Selection,
        *,
        follows: bool,
        notes: Sequence[Notice] = (),
    ) -> None:
        """Prepare to read; `lines` does it, and yields `notes` after the stored records."""
        self._notes = notes
        self._managers = managers
        self._open = open_
        self._selection = selection
        self._news: asyncio.Queue[Line] | None = asyncio.Queue(_AHEAD_MAX) if follows else None
        self._feeds: dict[str, _Feed] = {}
        # The copies that were shown in place of a failing manager's records, the oldest first.
        self._shown_copies: dict[tuple[str, str], None] = {}
        self._tasks: dict[ManagerPeer, asyncio.Task[None]] = {}

    def _start(self, manager: ManagerPeer, name: str, sink: asyncio.Queue[Line] | None) -> _Feed:
        feed = _Feed(name, lambda selection: self._open(manager, selection), self._news)
        self._feeds[manager.node_id] = feed
        self._tasks[manager] = asyncio.create_task(feed.run(self._selection, sink or feed.stored))
        return feed

    def _is_duplicate(self, line: Line) -> bool:
        if not isinstance(line, AuditRecord):
            return False
        key, origin = (line.i_d, line.result), self._feeds.get(line.via)
        if key in self._shown_copies or (origin is not None and not origin.is_failing):
            return True
        if origin is not None and self._news is not None:
            self._shown_copies[key] = None
            if len(self._shown_copies) > _COPIES_KEPT_MAX:
                del self._shown_copies[next(iter(self._shown_copies))]
        return False

    async def lines(self) -> AsyncGenerator[Line]:
        """Yield the stored records and warnings, a notice of their end, and then any new ones."""
        try:
            feeds = [self._start(peer, name, None) for peer, name in self._managers().items()]
            heads = {feed: await self._next(feed.stored) for feed in feeds}
            while heads:
                feed = min(heads, key=lambda feed: _order_of(heads[feed]))
                line = heads.pop(feed)
                if isinstance(line, AuditRecord):
                    heads[feed] = await self._next(feed.stored)
                if line != Notice(is_current=True) and not self._is_duplicate(line):
                    yield line
            for note in self._notes:
                yield note
            yield Notice(is_current=True)
            while self._news is not None:
                line = await self._next(self._news)
                if not self._is_duplicate(line):
                    yield line
        finally:
            for task in self._tasks.values():
                task.cancel()
            await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _next(self, source: asyncio.Queue[Line]) -> Line:
        """Wait for a line; meanwhile, notice feeds that have crashed and changes of managers."""
        while source.empty():
            for task in self._tasks.values():
                if task.done():
                    task.result()
            if source is self._news:
                self._follow_managers(source)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_SECONDS):
                    return await source.get()
        return source.get_nowait()

    def _follow_managers(self, news: asyncio.Queue[Line]) -> None:
        managers = self._managers()
        for gone in self._tasks.keys() - managers.keys():
            self._tasks.pop(gone).cancel()
            del self._feeds[gone.node_id]
        for added in managers.keys() - self._tasks.keys():
            self._start(added, managers[added], news)


def _order_of(line: Line) -> float:
    return line.time.timestamp() if isinstance(line, AuditRecord) else 0.0
