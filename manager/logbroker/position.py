"""The position of a reader in a task's output, from which another attempt can go on. Pure."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from proto.sessions.logs import LogOptions, LogRecord


class LogPosition:
    """How far one reader has read one task's output.

    A line is identified by its time. If a program writes much at once, several lines have the same
    time, so the position also has the number of lines that were read with the last time. The next
    attempt asks for all lines from that time on, and skips that number.

    With the option `tail`, the first attempt may have begun in the middle of several lines with the
    same time. Until a line with a later time was read, the next attempt therefore skips all lines
    before the first one that was read. Only if a program wrote that line several times at the same
    moment, some lines are repeated.
    """

    def __init__(self, options: LogOptions) -> None:
        """Begin at the first line that `options` ask for."""
        self._options = options
        self._last_ns = -1
        self._had = 0
        self._first: LogRecord | None = None
        self._looked_for: LogRecord | None = None
        self._skip = 0

    def begin(self) -> LogOptions:
        """Begin another attempt, and return the options for it."""
        self._skip = self._had
        self._looked_for = self._first
        if self._last_ns < 0:
            return self._options
        since_ns = max(self._options.since_ns, self._last_ns)
        return msgspec.structs.replace(self._options, tail=-1, since_ns=since_ns)

    def fresh(self, records: Iterable[LogRecord]) -> list[LogRecord]:
        """Return the lines that were not read before, and move the position behind them."""
        return [record for record in records if self._is_fresh(record)]

    def _is_fresh(self, record: LogRecord) -> bool:
        if record.time_ns == self._last_ns:
            if self._looked_for not in {None, record}:
                return False
            self._looked_for = None
            if self._skip:
                self._skip -= 1
                return False
            self._had += 1
        else:
            is_first = self._last_ns < 0 and self._options.tail >= 0
            self._first = record if is_first else None
            self._last_ns, self._had = record.time_ns, 1
            self._skip, self._looked_for = 0, None
        return True
