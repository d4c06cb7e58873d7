"""Splits the stream of `service logs` into messages, and formats them. Pure.

The stream is a sequence of frames. A frame says which output the message comes from and how long it
is, then follows the message. That begins with its timestamp, if requested, and with details which
say which task wrote it.
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import unquote_plus

from proto.errors import InvalidError
from proto.text import printable

HEADER_BYTES = 8
STDERR = 2
DAEMON_ERROR = 3
FRAME_BYTES_MAX = 64 << 20
"""No daemon sends a longer message. A greater length means that the stream is damaged."""

_NODE = "com.docker.swarm.node.id"
_SERVICE = "com.docker.swarm.service.id"
_TASK = "com.docker.swarm.task.id"
_NAME, _SLOT = "com.docker.swarm.service.name", "com.docker.swarm.task.slot"


class FrameReader:
    """Joins the parts of a stream, and returns the frames that are complete.

    Attributes:
        problem: the daemon's own error, which ends the stream; "" if there was none.
    """

    def __init__(self) -> None:
        """Begin at the start of a stream."""
        self._buffer = bytearray()
        self.problem = ""

    def feed(self, data: bytes) -> list[tuple[bool, bytes]]:
        """Add a part of the stream; return the frames that are complete now.

        Returns:
            For each frame whether it comes from the error output, and the message.

        Raises:
            InvalidError: the stream is damaged.
        """
        self._buffer += data
        frames: list[tuple[bool, bytes]] = []
        while not self.problem and len(self._buffer) >= HEADER_BYTES:
            size = int.from_bytes(self._buffer[4:HEADER_BYTES], "big")
            if self._buffer[0] > DAEMON_ERROR or size > FRAME_BYTES_MAX:
                raise InvalidError("the daemon's log stream is corrupt: invalid frame header")
            end = HEADER_BYTES + size
            if len(self._buffer) < end:
                break
            kind, message = self._buffer[0], bytes(self._buffer[HEADER_BYTES:end])
            del self._buffer[:end]
            if kind == DAEMON_ERROR:
                self.problem = message.decode(errors="replace").strip() or "an unknown error"
            else:
                frames.append((kind == STDERR, message))
        return frames


class Origin(NamedTuple):
    """The task that wrote a message, with its service and node. A search also tells the rest."""

    service: str
    task: str
    node: str
    service_name: str = ""
    slot: int | None = None


class LogLine(NamedTuple):
    """The parts of a message. `details` has the details that do not tell the origin."""

    timestamp: bytes
    origin: Origin
    details: tuple[tuple[str, str], ...]
    text: bytes


def parse_line(message: bytes, *, with_timestamp: bool) -> LogLine:
    """Split a message into its parts.

    Raises:
        InvalidError: the message has no details, or these do not tell the origin.
    """
    timestamp = b""
    rest = message
    if with_timestamp:
        timestamp, _, rest = rest.partition(b" ")
    encoded, separator, text = rest.partition(b" ")
    details = {
        unquote_plus(key): unquote_plus(value)
        for key, _, value in (
            pair.partition("=") for pair in encoded.decode(errors="replace").split(",")
        )
    }
    try:
        origin = Origin(details.pop(_SERVICE), details.pop(_TASK), details.pop(_NODE))
    except KeyError:
        origin = Origin("", "", "")
    if details.get(_SLOT, "").isdecimal():
        origin = origin._replace(service_name=details.pop(_NAME, ""), slot=int(details.pop(_SLOT)))
    if not separator or not origin.task:
        raise InvalidError(f"invalid context in log message: {message!r}")
    return LogLine(timestamp, origin, tuple(sorted(details.items())), text)


def format_line(line: LogLine, prefix: str, *, with_details: bool) -> bytes:
    """Return the line to print: the timestamp, the prefix, the details if requested, the text."""
    parts = [line.timestamp + b" " if line.timestamp else b"", prefix.encode(), b"    | "]
    if with_details:
        pairs = ",".join(f"{key}={value}" for key, value in line.details)
        parts.append(pairs.encode() + b" ")
    return b"".join([*parts, line.text])


def task_prefix(
    service: str, slot: int, task: str, node: str, *, padding: int, truncate: bool = True
) -> str:
    """Return the prefix that names the task of a line, such as `web.1.t0b2c4d6e8f0@mgr01`.

    Args:
        service: the service's name.
        slot: the task's slot.
        task: the task's ID; "" to leave it out.
        node: the node's name.
        padding: the number of digits of the largest slot, so that the lines are aligned.
        truncate: whether to shorten the task's ID.
    """
    identifier = f".{task[:12] if truncate else task}" if task else ""
    spaces = " " * max(0, padding - len(str(slot)))
    return printable(f"{service}.{slot}{identifier}@{node}{spaces}")
