"""Reads the output of a container from its log files, and follows new output.

The present file is `log`, and older ones are `log.1`, `log.2` and so on. All files are opened
before the first is read, so that nothing is lost if they are renamed or deleted meanwhile. Without
`follow`, the output ends where it ended when the reading began, even if the container goes on
printing. With `follow`, the reader waits by inotify for changes in the container's directory, and
for the end of the monitor; it does not poll. A reader only has one block of 64 KiB and the
incomplete line in memory. A follower begins a file again if somebody has truncated it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from pathlib import Path

from proto.clock import Clock
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.pacing import Pace
from worker.runtime.linux.inotify import Watches
from worker.runtime.logs import logfile
from worker.runtime.logs.logpaths import GAP_NOTE, begin_of_data, open_all

_BLOCK_BYTES = 1 << 16
# Smaller blocks need no turn of their own: taking turns would cost more than reading them.
_SMALL_BYTES = 8 * 1024
_NANOSECONDS = 1_000_000_000
# A file begins with the time of its first line, which identifies its content.
HEAD_BYTES = 35


class LogReader:
    """Reads the log of one container once."""

    def __init__(
        self,
        directory: Path,
        options: LogOptions,
        clock: Clock,
        watches: Watches,
        details: tuple[tuple[str, str], ...] = (),
        *,
        pace: Pace,
    ) -> None:
        self._directory = directory
        self._watches = watches
        self._pace = pace
        self._options = options
        self._clock = clock
        self._files: list[int] = []
        # The length of each file when it was opened; not used with `follow`.
        self._ends: dict[int, int] = {}
        self._merger = logfile.Merger(details)
        self._skip = 0
        self._carry = b""
        # What came before was freed, as the disk was almost full; see `disk_guard`.
        self._is_behind_hole = False
        self._is_past_until = False
        # How the first file began when it was last read.
        self._head = b""

    async def records(
        self, ended: Callable[[], Awaitable[None]] | None
    ) -> AsyncGenerator[LogRecord]:
        """Yield the wanted lines in order.

        Args:
            ended: waits until the container has ended, for `follow`; None means not to follow.
        """
        over = asyncio.Event()
        changed = asyncio.Event()
        with contextlib.ExitStack() as stack:
            stack.callback(self._close)
            if ended is not None:
                # The watch begins before the first read, so that no output is missed in between.
                stack.enter_context(self._watches.watching(self._directory, changed))
                task = asyncio.create_task(_wait_for_end(ended, over, changed))
                stack.callback(task.cancel)
            self._open()
            if self._options.tail >= 0:
                await self._seek_tail()
            while not self._is_past_until:
                # This is checked before reading. Otherwise the last output could be missed.
                is_last = ended is None or over.is_set()
                changed.clear()
                async for record in self._read_on():
                    yield record
                if is_last:
                    for record in self._merger.flush():
                        if self._is_wanted(record):
                            yield record
                    return
                if not await self._wait(changed):
                    return

    async def _wait(self, changed: asyncio.Event) -> bool:
        """Wait for more output; return False if the time `until` has passed."""
        if not self._options.until_ns:
            await changed.wait()
            return True
        left = self._options.until_ns / _NANOSECONDS - self._clock.wall()
        try:
            async with asyncio.timeout(max(0.0, left)):
                await changed.wait()
        except TimeoutError:
            return False
        return True

    def _open(self) -> None:
        for descriptor in open_all(self._directory):
            self._files.append(descriptor)
            if not self._options.follow:
                self._ends[descriptor] = os.fstat(descriptor).st_size

    def _close(self) -> None:
        while self._files:
            os.close(self._files.pop())

    async def _read_on(self) -> AsyncIterator[LogRecord]:
        """Read all available output; the newest file stays open for later output."""
        while True:
            if not self._files:
                self._open()
                if not self._files:
                    return
            while data := self._next_block():
                if len(data) > _SMALL_BYTES:
                    await self._pace.turn()
                for record in self._lines(data):
                    yield record
                # Reading a file does not suspend this coroutine, so others get their turn here.
                await asyncio.sleep(0)
            if len(self._files) == 1 and not (self._options.follow and self._open_newer()):
                return
            if self._is_drained():
                os.close(self._files.pop(0))
                # An old file does not grow any more, so an incomplete line at its end stays
                # incomplete.
                self._carry = self._head = b""

    def _is_drained(self) -> bool:
        """Tell whether the first file was read to its end, after a newer one exists."""
        current = self._files[0]
        return os.lseek(current, 0, os.SEEK_CUR) >= self._end_of(current)

    def _end_of(self, descriptor: int) -> int:
        """Return the position up to which a file is read."""
        end = self._ends.get(descriptor)
        return os.fstat(descriptor).st_size if end is None else end

    def _next_block(self) -> bytes:
        """Return the next block of the first file; b"" at its end."""
        current = self._files[0]
        position, end = os.lseek(current, 0, os.SEEK_CUR), self._end_of(current)
        if self._options.follow and self._was_truncated(current, position, end):
            position = os.lseek(current, 0, os.SEEK_SET)
            self._carry, self._skip = b"", 0
        if position >= end:
            return b""
        begin = begin_of_data(current, position, end)
        data = os.read(current, min(_BLOCK_BYTES, end - begin)) if begin < end else b""
        if begin > position:
            self._carry = b""
            # Zeros follow a hole if the file was truncated, and conmon has kept its offset.
            self._is_behind_hole = not data.startswith(b"\0")
        return data

    def _was_truncated(self, descriptor: int, position: int, end: int) -> bool:
        """Tell whether a file was emptied, even if it has grown past the position since."""
        former, self._head = self._head, os.pread(descriptor, HEAD_BYTES, 0)
        is_hole = self._head.startswith(b"\0")
        return end < position or not (is_hole or self._head.startswith(former))

    def _open_newer(self) -> bool:
        """Open the files that are newer than the one open file; return False if there are none."""
        now = os.fstat(self._files[0])
        opened: list[int] = []
        for descriptor in open_all(self._directory) if self._directory.exists() else ():
            opened.append(descriptor)
            if os.path.samestat(os.fstat(descriptor), now):
                # This file is open already, and all older ones were read.
                while opened:
                    os.close(opened.pop())
        self._files.extend(opened)
        return bool(opened)

    def _lines(self, data: bytes) -> list[LogRecord]:
        lines = (self._carry + data).split(b"\n")
        self._carry = lines.pop()
        result = []
        for line in lines:
            piece = logfile.parse(line + b"\n")
            if piece and self._is_behind_hole:
                self._is_behind_hole = False
                result += self._noted_gap(piece.time_ns)
            record = self._merger.feed(piece) if piece else None
            if record is None:
                continue
            if self._skip:
                self._skip -= 1
            elif self._is_wanted(record):
                result.append(record)
        return result

    def _noted_gap(self, time_ns: int) -> list[LogRecord]:
        """Say in the container's output that some of it is missing."""
        record = LogRecord(time_ns, "stderr", GAP_NOTE)
        return [record] if not self._skip and self._is_wanted(record) else []

    def _is_wanted(self, record: LogRecord) -> bool:
        options = self._options
        if options.until_ns and record.time_ns > options.until_ns:
            self._is_past_until = True
            return False
        if record.time_ns < options.since_ns:
            return False
        return options.stdout if record.stream == "stdout" else options.stderr

    async def _seek_tail(self) -> None:
        """Find a position before the last `tail` lines; `_skip` gets the number of lines to skip.

        The position is the begin of a block, and not of a line. So the first pieces of a line are
        found even if the other stream has lines in between, unless they are more than a block away.
        """
        wanted = self._options.tail
        scan = logfile.TailScan(wanted)
        for index in range(len(self._files) - 1, -1, -1):
            descriptor = self._files[index]
            position = self._end_of(descriptor)
            first = begin_of_data(descriptor, 0, position)
            os.lseek(descriptor, 0, os.SEEK_SET)
            head = b""
            while position > first:
                start = max(first, position - _BLOCK_BYTES)
                block = os.pread(descriptor, position - start, start) + head
                position = start
                lines = block.split(b"\n")
                # The first line may have begun in the block before.
                head = lines[0] if start > first else b""
                whole = lines[1:] if start > first else lines
                for line in reversed(whole):
                    scan.feed(line)
                if scan.is_done:
                    os.lseek(
                        descriptor, start + len(head) + (1 if start > first else 0), os.SEEK_SET
                    )
                    for older in self._files[:index]:
                        os.close(older)
                    del self._files[:index]
                    self._skip = scan.lines - wanted
                    return
                await asyncio.sleep(0)
        self._skip = max(0, scan.lines - wanted)


async def _wait_for_end(
    ended: Callable[[], Awaitable[None]], over: asyncio.Event, changed: asyncio.Event
) -> None:
    await ended()
    over.set()
    changed.set()
