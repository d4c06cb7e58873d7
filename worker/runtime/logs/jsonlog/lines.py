r"""Converts conmon's log lines to those of Docker's `json-file` driver. Pure.

    {"log":"hello\n","stream":"stdout","attrs":{"tag":"web"},"time":"2026-11-24T03:53:14.599484004Z"}

The output depends only on the sequence of input lines, not on how they are grouped into calls. So
a new daemon produces the same bytes again from the same state.

Source: Docker's manual, "JSON File logging driver"; moby daemon/logger/copier.go (16 KiB).
"""

from __future__ import annotations

import codecs
from collections.abc import Mapping

import msgspec

MESSAGE_BYTES_MAX = 16 * 1024
"""A longer line is split; shippers join entries until one ends with a line break."""

_UTC = b"+00:00"
_STAMP_BYTES = 35
_STREAMS = {b"stdout": "stdout", b"stderr": "stderr"}


class Unfinished(msgspec.Struct, frozen=True, array_like=True):
    """The beginning of a line of output, and the time of its first piece."""

    time: str
    data: bytes


class _Entry(msgspec.Struct, kw_only=True, omit_defaults=True, gc=False):
    log: str
    stream: str
    attrs: Mapping[str, str] | None = None
    time: str


class JsonLines:
    """Converts the lines of one container; `unfinished` is its whole state, by stream."""

    def __init__(self, attrs: Mapping[str, str], unfinished: Mapping[str, Unfinished]) -> None:
        """Continue after earlier lines; `attrs` are added to each entry."""
        self._attrs = attrs or None
        self.unfinished = dict(unfinished)

    def feed(self, line: bytes) -> bytes:
        """Return the entries that a line, without its line break, completes; none if damaged."""
        match line.lstrip(b"\0").split(b" ", 3):
            case [stamp, name, b"F" | b"P" as tag, data] if (
                name in _STREAMS and len(stamp) == _STAMP_BYTES
            ):
                time = stamp.replace(_UTC, b"Z").decode(errors="replace")
                return self._add(_STREAMS[name], time, data, is_last=tag == b"F")
            case _:
                return b""

    def _add(self, stream: str, time: str, data: bytes, *, is_last: bool) -> bytes:
        if (begun := self.unfinished.pop(stream, None)) is not None:
            time, data = begun.time, begun.data + data
        entries = b""
        while len(data) > MESSAGE_BYTES_MAX:
            # The bytes of a character that is cut off go into the next entry.
            text, used = codecs.utf_8_decode(data[:MESSAGE_BYTES_MAX], "replace", False)
            entries += self._entry(stream, time, text)
            data = data[used:]
        if is_last:
            return entries + self._entry(stream, time, data.decode(errors="replace") + "\n")
        self.unfinished[stream] = Unfinished(time, data)
        return entries

    def flush(self) -> bytes:
        """Return the entries for lines that the container has not ended, oldest first."""
        rest = sorted(self.unfinished.items(), key=lambda item: (item[1].time, item[0]))
        self.unfinished = {}
        return b"".join(
            self._entry(stream, line.time, line.data.decode(errors="replace"))
            for stream, line in rest
        )

    def _entry(self, stream: str, time: str, text: str) -> bytes:
        entry = _Entry(log=text, stream=stream, attrs=self._attrs, time=time)
        return msgspec.json.encode(entry) + b"\n"
