"""The audit log of one daemon: takes records without blocking, and hands them to its readers.

A thread writes the files, so a disk that hangs delays no request and no heartbeat. Waking that
thread costs more than making a record, so it gets one batch in `FLUSH_SECONDS`; only a start after
a pause goes to it at once. Records that cannot be written are counted, and a later record says how
many.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import queue
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import Future
from pathlib import Path

import structlog

from engine.audit.files import AuditFiles, Snapshot
from engine.audit.record import LONG_SECONDS, AuditRecord, Selection, lines_of, moment_of
from engine.audit.settings import AuditSettings
from proto.clock import Clock
from proto.errors import ResourceExhaustedError, UnavailableError, reason_of
from proto.system.machine import start_thread

FLUSH_SECONDS = 0.1
QUEUED_BATCHES_MAX = 4096
"""How many batches of records wait for a disk that hangs; later ones are lost."""
AHEAD_RECORDS_MAX = 10_000
"""How many records wait for a reader that follows the log."""
DISK_SECONDS_MAX = 10.0
"""How long a reader, and the daemon's exit, wait for the writer."""
_READ_AT_ONCE = 500

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Listener = Callable[[AuditRecord], None]
Records = AsyncGenerator[AuditRecord | None]
"""The stored records, then None, and then new records if the reader follows."""
_Job = list[AuditRecord] | Future[Snapshot] | None


class AuditLog:
    """The log in one directory. It belongs to one event loop."""

    def __init__(self, directory: Path, settings: AuditSettings, clock: Clock) -> None:
        """Begin without a thread or a file; both come with the first record."""
        self.settings = settings
        self._files = AuditFiles(directory, settings.size_bytes_max)
        self._clock = clock
        self._pending: list[AuditRecord] = []
        self._timer: asyncio.TimerHandle | None = None
        self._running: set[str] = set()
        self._unannounced: dict[str, AuditRecord] = {}
        self._listeners: list[Listener] = []
        self._jobs: queue.SimpleQueue[_Job] = queue.SimpleQueue()
        self._writer: threading.Thread | None = None
        self._dropped = 0  # Only the event loop changes this.

    def add(self, record: AuditRecord) -> None:
        """Record the start of a request, or a result."""
        self._pending.append(record)
        if record.result == "running":
            self._running.add(record.i_d)
            self._unannounced[record.i_d] = record
            if self._timer is None:
                self._flush()
        else:
            self._running.discard(record.i_d)
            self._unannounced.pop(record.i_d, None)
            self._announce(record)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(FLUSH_SECONDS, self._tick)

    def _announce(self, record: AuditRecord) -> None:
        for listener in self._listeners:
            listener(record)

    def _tick(self) -> None:
        """Write what has gathered, and tell listeners of the requests that turn out to be long."""
        self._timer, is_busy = None, bool(self._pending)
        self._flush()
        long_ago = moment_of(self._clock.wall() - LONG_SECONDS)
        for record in [start for start in self._unannounced.values() if start.time <= long_ago]:
            self._announce(self._unannounced.pop(record.i_d))
        if is_busy or self._unannounced:
            self._timer = asyncio.get_running_loop().call_later(FLUSH_SECONDS, self._tick)

    def _flush(self) -> None:
        batch, self._pending = self._pending, []
        if not batch:
            return
        if self._jobs.qsize() < QUEUED_BATCHES_MAX:
            self._submit(batch)
        else:
            self._dropped += len(batch)

    def _submit(self, job: _Job) -> None:
        if self._writer is None:
            self._writer = start_thread("audit", self._work)
        self._jobs.put(job)

    def _work(self) -> None:
        unwritten = reported = 0
        is_failing = False
        while (job := self._jobs.get()) is not None:
            if isinstance(job, Future):
                self._take_snapshot(job)
                continue
            lost = unwritten + self._dropped - reported
            try:
                self._files.reopen_if_moved()
                self._files.append(lines_of([loss_record(job[0], lost), *job] if lost else job))
            except OSError as error:
                if not is_failing:
                    log.warning("audit_write_failed", reason=reason_of(error))
                unwritten += len(job)
                is_failing = True
            else:
                reported += lost
                is_failing = False
        self._files.close()

    def _take_snapshot(self, result: Future[Snapshot]) -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(self._files.snapshot())
            except OSError as error:
                result.set_exception(error)

    @contextlib.contextmanager
    def listening(self, listener: Listener) -> Iterator[None]:
        """Call a function with each result, and with the start of each long request."""
        self._listeners.append(listener)
        try:
            yield
        finally:
            self._listeners.remove(listener)

    async def read(self, selection: Selection, *, follows: bool) -> Records:
        """Yield the stored records, then None, and then new records if the reader follows.

        Raises:
            UnavailableError: the files cannot be read.
            ResourceExhaustedError: the reader does not keep up with new records.
        """
        news: asyncio.Queue[AuditRecord] = asyncio.Queue(AHEAD_RECORDS_MAX)
        is_behind = False

        def keep(record: AuditRecord) -> None:
            nonlocal is_behind
            if follows and selection.has(record):
                is_behind |= news.full()
                if not is_behind:
                    news.put_nowait(record)

        with self.listening(keep):
            # Nothing is awaited in between, so each record is in the snapshot or among the news.
            running = frozenset(self._running)
            async with contextlib.aclosing(self._stored(selection, running)) as stored:
                async for record in stored:
                    yield record
            yield None
            while follows:
                if is_behind and news.empty():
                    raise ResourceExhaustedError("the client reads the audit log too slowly")
                record = await news.get()
                if record.result != "running" or record.i_d not in running:
                    yield record

    async def _stored(
        self, selection: Selection, running: frozenset[str]
    ) -> AsyncGenerator[AuditRecord]:
        self._flush()
        asked: Future[Snapshot] = Future()
        self._submit(asked)
        try:
            async with asyncio.timeout(DISK_SECONDS_MAX):
                snapshot = await asyncio.wrap_future(asked)
            records = snapshot.records(selection, running)
            while part := await asyncio.to_thread(list, itertools.islice(records, _READ_AT_ONCE)):
                for record in part:
                    yield record
        except OSError as error:  # A timeout is one too.
            raise UnavailableError(f"cannot read the audit log: {reason_of(error)}") from error
        finally:
            asked.add_done_callback(_close_snapshot)

    async def close(self) -> None:
        """Write what is left."""
        if self._timer is not None:
            self._timer.cancel()
        self._flush()
        if self._writer is not None:
            self._jobs.put(None)
            await asyncio.to_thread(self._writer.join, DISK_SECONDS_MAX)


def _close_snapshot(asked: Future[Snapshot]) -> None:
    if not asked.cancelled() and asked.exception() is None:
        asked.result().close()


def loss_record(following: AuditRecord, count: int) -> AuditRecord:
    """Return the record that stands for `count` lost ones before `following`."""
    return AuditRecord(
        time=following.time,
        i_d=f"{following.i_d}-lost",
        result="failed",
        action="audit.write",
        node=following.node,
        node_i_d=following.node_i_d,
        details={"lost": str(count)},
    )
