"""Reads the wanted lines of one task's log files. All functions block."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from proto.containers.logpatterns import create_matcher
from proto.sessions.keptlogs import FoundLine, Tail
from proto.sessions.logs import LogOptions, LogRecord
from worker.keptlogs.finding import Finder
from worker.runtime.logs import logfile
from worker.runtime.logs.logpaths import GAP_NOTE, begin_of_data

_MARGIN_BYTES = 1 << 16
"""How much is read around the wanted part, for the other pieces of its first and last line."""
_PROBE_BYTES = 1 << 15
_WINDOW_GROWTH = 8


class TooLargeError(Exception):
    """A search would read more than its scanner may."""


class Span(NamedTuple):
    """A part of an open file."""

    descriptor: int
    begin: int
    end: int
    follows_gap: bool = False


def _read_time(descriptor: int, position: int) -> int | None:
    """Return the time of the first complete line after a position."""
    for line in os.pread(descriptor, _PROBE_BYTES, position).split(b"\n", 3)[1:-1]:
        if piece := logfile.parse(line):
            return piece.time_ns
    return None


def _bisect(span: Span, time_ns: int) -> tuple[int, int]:
    """Return two positions between which the lines reach a time."""
    low, high = span.begin, span.end
    while high - low > _MARGIN_BYTES:
        middle = (low + high) // 2
        if (found := _read_time(span.descriptor, middle)) is None:
            break
        low, high = (middle, high) if found < time_ns else (low, middle)
    return low, high


class Scanner:
    """Searches logs. Several of its iterators may be open at once."""

    def __init__(self, options: LogOptions, bytes_max: float = math.inf) -> None:
        """Prepare the search, which raises `TooLargeError` before it reads more than `bytes_max`.

        Raises:
            InvalidError: the pattern is not valid.
        """
        self._options = options
        self._bytes_left = bytes_max
        self._matches = create_matcher(options.grep)
        self._finder = Finder(options.grep)

    def find_spans(self, descriptors: Sequence[int]) -> list[Span]:
        """Return the parts of a log's files that can have lines of the wanted time."""
        spans = []
        for descriptor in descriptors:
            end = os.fstat(descriptor).st_size
            begin = begin_of_data(descriptor, 0, end)
            whole = Span(descriptor, begin, end)
            if self._options.since_ns:
                begin = max(begin, _bisect(whole, self._options.since_ns)[0] - _MARGIN_BYTES)
            if self._options.until_ns:
                end = min(end, _bisect(whole, self._options.until_ns + 1)[1] + 2 * _MARGIN_BYTES)
            spans.append(Span(descriptor, begin, end, follows_gap=0 < begin == whole.begin))
        return spans

    def read(self, spans: Sequence[Span], task: int) -> Iterator[FoundLine]:
        """Yield the wanted lines, oldest first."""
        options = self._options
        for record in self._read_candidates(spans):
            if (
                options.since_ns <= record.time_ns <= (options.until_ns or record.time_ns)
                and (options.stdout if record.stream == "stdout" else options.stderr)
                and self._matches(record.data)
            ):
                yield FoundLine(record.time_ns, task, record.stream, record.data)

    def read_last(self, spans: Sequence[Span], task: int) -> Sequence[FoundLine]:
        """Return the last `tail` of those lines, from a part at the end that grows as needed."""
        count, size = self._options.tail, _MARGIN_BYTES
        while True:
            window = _take_last(spans, size + _MARGIN_BYTES)
            # The first line of the window may lack its beginning, so one more has to be found.
            lines = Tail(count + 1, self.read(window, task)).lines
            if len(lines) > count or window == list(spans):
                return lines[max(0, len(lines) - count) :]
            size *= _WINDOW_GROWTH

    def _read_candidates(self, spans: Sequence[Span]) -> Iterator[LogRecord]:
        self._bytes_left -= sum(span.end - span.begin for span in spans)
        if self._bytes_left < 0:
            raise TooLargeError
        merger = logfile.Merger()
        for descriptor, begin, end, follows_gap in spans:
            if follows_gap and (time_ns := _read_time(descriptor, begin)):
                yield from merger.flush()
                yield LogRecord(time_ns, "stderr", GAP_NOTE)
            position = begin
            while position < end:
                position += self._finder.load(descriptor, position, end)
                # The block is shared, so it is used up before another iterator gets its turn.
                yield from list(self._parse_block(merger))
        yield from merger.flush()

    def _parse_block(self, merger: logfile.Merger) -> Iterator[LogRecord]:
        finder, position = self._finder, 0
        while position < finder.size:
            if finder.is_selective and not merger.is_waiting:
                position = finder.find_next(position)
                if position == finder.size:
                    return
            end = finder.block.index(b"\n", position) + 1
            piece = logfile.parse(bytes(finder.block[position:end]))
            if piece and (record := merger.feed(piece)):
                yield record
            position = end


def _take_last(spans: Sequence[Span], size: int) -> list[Span]:
    taken: list[Span] = []
    for span in reversed(spans):
        if span.end - span.begin > size:
            return [Span(span.descriptor, span.end - size, span.end), *taken]
        taken.insert(0, span)
        size -= span.end - span.begin
    return taken
