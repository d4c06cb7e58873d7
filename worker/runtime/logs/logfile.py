"""Reads the format of conmon's log files (`k8s-file`). Pure.

    2026-11-24T03:53:14.599484004+00:00 stdout F hello
    2026-11-24T03:53:14.612000000+00:00 stderr P a line that is not ended ye

Each line of the file is a piece of output. `F` marks the last piece of a line of output, and `P` an
earlier one. Pieces of both streams may alternate.

Source: conmon `src/ctr_logging.c`.
"""

from __future__ import annotations

import datetime as dt
import functools
from typing import Literal

import msgspec

from proto.sessions.logs import LogRecord

# A longer line of output is returned in several parts, so that a program that never ends its line
# cannot fill the daemon's memory.
LINE_BYTES_MAX = 1 << 20
_SECONDS_LENGTH = 19  # of "2026-11-24T03:53:14"
_STAMP_LENGTH = 35
_NANOSECONDS = 1_000_000_000


class Piece(msgspec.Struct, frozen=True):
    """One line of the file. `data` ends with a line break if it ends a line of output."""

    time_ns: int
    stream: Literal["stdout", "stderr"]
    is_partial: bool
    data: bytes


@functools.lru_cache(maxsize=4)
def _seconds(text: str, offset: str) -> int:
    """Parse a time without its fraction; this is cached, as many lines have the same second."""
    return int(dt.datetime.fromisoformat(text + offset).timestamp())


def time_ns(stamp: str) -> int:
    """Parse a time of conmon, which has nine digits of the second and an offset.

    Raises:
        ValueError: the text is not such a time.
    """
    if len(stamp) != _STAMP_LENGTH or stamp[_SECONDS_LENGTH] != ".":
        raise ValueError(f"{stamp!r} is not a time in conmon's format")
    return _seconds(stamp[:_SECONDS_LENGTH], stamp[29:]) * _NANOSECONDS + int(stamp[20:29])


def parse(line: bytes) -> Piece | None:
    """Parse a line of the file, including its line break; None if it is damaged."""
    # After a truncation, zeros may precede the first line.
    fields = line.lstrip(b"\0").split(b" ", 3)
    match fields:
        case [stamp, b"stdout" | b"stderr" as stream, b"F" | b"P" as tag, data]:
            try:
                moment = time_ns(stamp.decode())
            except ValueError:
                return None
            is_partial = tag == b"P"
            # The line break after a part comes from conmon, and not from the program.
            return Piece(
                moment,
                "stdout" if stream == b"stdout" else "stderr",
                is_partial,
                data.removesuffix(b"\n") if is_partial else data,
            )
        case _:
            return None


class Merger:
    """Combines pieces to lines of output, which have the time of their first piece."""

    def __init__(self, details: tuple[tuple[str, str], ...] = ()) -> None:
        self._details = details
        self._open: dict[str, tuple[int, bytearray]] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether a line has begun, and is not complete yet."""
        return bool(self._open)

    def feed(self, piece: Piece) -> LogRecord | None:
        """Add a piece; return the line of output if this piece completes it."""
        started = self._open.get(piece.stream)
        if started is None:
            if not piece.is_partial:
                return LogRecord(piece.time_ns, piece.stream, piece.data, self._details)
            started = self._open[piece.stream] = (piece.time_ns, bytearray())
        started[1].extend(piece.data)
        if piece.is_partial and len(started[1]) < LINE_BYTES_MAX:
            return None
        del self._open[piece.stream]
        return LogRecord(started[0], piece.stream, bytes(started[1]), self._details)

    def flush(self) -> list[LogRecord]:
        """Return the incomplete lines, oldest first."""
        records = [
            LogRecord(
                moment, "stdout" if stream == "stdout" else "stderr", bytes(data), self._details
            )
            for stream, (moment, data) in self._open.items()
        ]
        self._open.clear()
        return sorted(records, key=lambda record: record.time_ns)


class TailScan:
    """Counts lines of output from the end of the log backwards.

    An incomplete line at the end of a stream counts, too: it is returned when the container has
    ended, or when it is completed later.
    """

    def __init__(self, wanted: int) -> None:
        self._wanted = wanted
        self._seen: set[bytes] = set()
        self.lines = 0

    def feed(self, line: bytes) -> None:
        """Add the line of the file before the last one that was added."""
        fields = line.split(b" ", 3)
        if len(fields) != 4 or fields[1] not in {b"stdout", b"stderr"}:  # noqa: PLR2004 -- parts
            return
        if fields[2] == b"F" or fields[1] not in self._seen:
            self.lines += 1
        self._seen.add(fields[1])

    @property
    def is_done(self) -> bool:
        """Whether there are enough lines: one more than wanted, so that the first is complete."""
        return self.lines > self._wanted
