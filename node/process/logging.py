"""Sets up the daemon's log: lines on standard error, as JSON unless it is a terminal.

If a line cannot be written, because the log's disk is full or its reader has gone, the line is
dropped and the daemon goes on. The next line that can be written says how many are missing.

In systemd's journal each line begins with its priority, so that `journalctl -p` can filter.
"""

from __future__ import annotations

import io
import logging
import os
import sys
from datetime import UTC, datetime
from types import NoneType
from typing import TextIO, cast

import msgspec
import structlog

from node.install.report import is_journal
from proto.clock import Clock
from proto.text import printable_lines
from proto.world import get_world

_PLAIN = {str, int, float, bool, NoneType}
# Source: sd-daemon(3).
_PRIORITIES = {"critical": "<2>", "error": "<3>", "warning": "<4>", "info": "<6>", "debug": "<7>"}
_any_json = structlog.processors.JSONRenderer()


def as_json(logger: object, method: str, line: structlog.typing.EventDict) -> str | bytes:
    """Return a line as JSON.

    A manager writes a line for each task that it creates, and structlog's own renderer would take
    more time for that than the decision. But only that one shows an object as the object itself
    wants to be shown, without its secrets, and escapes all that is not ASCII.
    """
    if set(map(type, line.values())) <= _PLAIN:
        data = msgspec.json.format(msgspec.json.encode(line), indent=0)
        if data.isascii():
            return data.decode()
    return _any_json(logger, method, line)


def for_journal(logger: object, method: str, line: structlog.typing.EventDict) -> str:
    """Return a line as JSON behind its priority, which the journal strips."""
    return f"{_PRIORITIES[line['level']]}{as_json(logger, method, line)!s}"


class Stamp:
    """Adds the time to a line, in UTC; the text of a second is made once."""

    def __init__(self, clock: Clock) -> None:
        """Read the time from `clock`."""
        self._clock = clock
        self._second = -1
        self._text = ""

    def __call__(
        self, _logger: object, _method: str, line: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        """Add the time."""
        second, rest = divmod(int(self._clock.wall() * 1e6), 1_000_000)
        if second != self._second:
            self._second = second
            self._text = datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")
        line["timestamp"] = f"{self._text}.{rest:06}Z"
        return line


def _printable(
    _logger: object, _method: str, line: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Escape control characters, since parts of a line may come from other nodes or attackers."""
    return {
        key: printable_lines(value) if isinstance(value, str) else value
        for key, value in line.items()
    }


class LossyLog:
    """A file to which writing never fails; see the module."""

    def __init__(self, descriptor: int, *, has_priorities: bool = False) -> None:
        """Write to an open file, which is the journal if lines have priorities."""
        self._warning = _PRIORITIES["warning"].encode() if has_priorities else b""
        self._descriptor = descriptor
        self._dropped = 0
        self._is_torn = False

    def write(self, text: str) -> int:
        """Write a line, or drop it."""
        try:
            if self._dropped:
                missing = {"count": self._dropped, "event": "log_lines_dropped", "level": "warning"}
                self._put(self._warning + msgspec.json.encode(missing) + b"\n")
                self._dropped = 0
            self._put(text.encode(errors="backslashreplace"))
        except OSError:
            self._dropped += 1
        return len(text)

    def flush(self) -> None:
        """Do nothing: each line is written at once."""

    def _put(self, data: bytes) -> None:
        rest = b"\n" + data if self._is_torn else data
        while rest:
            count = os.write(self._descriptor, rest)
            rest = rest[count:]
            # What follows a part of a line begins on a line of its own.
            self._is_torn = bool(rest)


def configure_logging(*, is_debug: bool) -> None:
    """Configure structlog; called once, at the start."""
    is_terminal = sys.stderr.isatty()
    renderer: structlog.typing.Processor = as_json
    if is_terminal:
        renderer = structlog.dev.ConsoleRenderer()
    elif is_journal():
        renderer = for_journal
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            Stamp(get_world().clock),
            structlog.processors.format_exc_info,
            *((_printable,) if is_terminal else ()),  # JSON escapes what is not ASCII
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(
            logging.DEBUG if is_debug else logging.INFO
        ),
        logger_factory=structlog.WriteLoggerFactory(file=_lossy(sys.stderr)),
    )


def _lossy(file: TextIO) -> TextIO:
    try:
        return cast("TextIO", LossyLog(file.fileno(), has_priorities=is_journal()))
    except io.UnsupportedOperation:
        return file  # it is memory
