"""Encodes the streams of the Engine API. Pure.

If a container has no terminal, its logs contain standard output and standard error alternately.
Each piece then has a header of eight bytes: the number of the stream, three zeros, and the length
in big-endian. The progress of a pull, push or load is sent as lines with a JSON object each.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Collection, Iterable, Mapping
from typing import Any
from urllib.parse import quote_plus

import msgspec

from gotext.timestamps import rfc3339_fixed
from proto.sessions.logs import LogRecord
from worker.images.api import ProgressMessage

MULTIPLEXED_TYPE = "application/vnd.docker.multiplexed-stream"
RAW_TYPE = "application/vnd.docker.raw-stream"
JSON_LINES_TYPE = "application/jsonl"
JSON_SEQUENCE_TYPE = "application/json-seq"
JSON_STREAM_TYPES = (JSON_LINES_TYPE, "application/x-ndjson", JSON_SEQUENCE_TYPE)

_STREAM_NUMBERS = {"stdout": 1, "stderr": 2, "systemerr": 3}
_BAR_WIDTH = 50
# Source: RFC 9110 sec. 12.4.2.
_WEIGHT = re.compile(r"0(\.[0-9]{0,3})?|1(\.0{0,3})?")
_UNITS = ("B", "kB", "MB", "GB", "TB", "PB")
_THOUSAND = 1000.0


def frame(stream: str, data: bytes) -> bytes:
    """Return a piece of output with its header; `stream` is stdout, stderr or systemerr."""
    return struct.pack(">BxxxI", _STREAM_NUMBERS[stream], len(data)) + data


def details_of(attributes: Mapping[str, str]) -> bytes:
    """Return the details in front of a line: sorted `key=value` pairs, escaped as in a URL."""
    pairs = (f"{quote_plus(key)}={quote_plus(attributes[key])}" for key in sorted(attributes))
    return ",".join(pairs).encode()


def log_line(
    record: LogRecord, *, timestamps: bool, details: bytes | None, is_multiplexed: bool
) -> bytes:
    """Encode a line of output in the form for which the client asked.

    Args:
        record: the line of output.
        timestamps: whether the line begins with its time.
        details: the result of `details_of`, which is put before the text; None for no details.
        is_multiplexed: whether the line gets a header. A service with a terminal has only one
            stream, so its output is sent without headers.
    """
    parts = []
    if timestamps:
        parts.append(rfc3339_fixed(record.time_ns).encode())
    if details is not None:
        parts.append(details)
    data = b" ".join([*parts, record.data])
    return frame(record.stream, data) if is_multiplexed else data


def json_line(message: Mapping[str, Any]) -> bytes:
    """Encode one message of a JSON stream."""
    return msgspec.json.encode(message) + b"\r\n"


def progress_line(progress: ProgressMessage) -> bytes:
    """Encode the progress of a pull or push, with a progress bar if the total is known."""
    message: dict[str, Any] = {"status": progress.status}
    if progress.id:
        message["id"] = progress.id
    if progress.total or progress.current:
        message["progressDetail"] = {"current": progress.current, "total": progress.total}
        message["progress"] = bar(progress.current, progress.total)
    return json_line(message)


def stream_line(text: str) -> bytes:
    """Encode a line of plain text, as `docker load` prints it."""
    return json_line({"stream": f"{text}\n"})


def error_line(message: str) -> bytes:
    """Encode the error of an operation whose response has already begun."""
    return json_line({"errorDetail": {"message": message}, "error": message})


def bar(current: int, total: int) -> str:
    """Return a progress bar as text, for old clients that do not draw one themselves."""
    if total <= 0:
        return _size(current)
    filled = min(current * _BAR_WIDTH // total, _BAR_WIDTH)
    drawn = "=" * filled + (">" if filled < _BAR_WIDTH else "")
    return f"[{drawn.ljust(_BAR_WIDTH)}]  {_size(current)}/{_size(total)}"


def _size(count: float) -> str:
    for unit in _UNITS[:-1]:
        if count < _THOUSAND:
            return f"{count:.4g}{unit}"
        count /= _THOUSAND
    return f"{count:.4g}{_UNITS[-1]}"


def accepted_type(accepted: Iterable[str], offered: Collection[str]) -> str:
    """Return the type that a client has asked for in its Accept headers; "" if it is not offered.

    It has to name the type: a client that takes everything gets what it always got.
    """
    best, best_weight = "", 0.0
    for item in ",".join(accepted).split(","):
        kind, *parameters = (part.strip().lower() for part in item.split(";"))
        weights = [text[2:] for text in parameters if text.startswith("q=")]
        weight = 1.0 if not weights else 0.0
        if weights and _WEIGHT.fullmatch(weights[0]):
            weight = float(weights[0])
        if kind in offered and weight > best_weight:
            best, best_weight = kind, weight
    return best
