"""Writes lines of a container's output as log servers read them: syslog, GELF, fluentd, journald.

Pure. What a line carries has Docker's names, so that filters and dashboards made for Docker go on
working. A message is one datagram, or one piece of a stream.

Sources: RFC 3164, RFC 5424, RFC 5425; the specifications of GELF 1.1, of fluentd's forward protocol
and of journald's native protocol; moby daemon/logger (names of fields).
"""

from __future__ import annotations

import datetime as dt
import gzip
import hashlib
import re
import struct
import zlib
from collections.abc import Callable, Sequence

import msgspec

from proto.containers.logtargets import LogTarget
from proto.sessions.logs import LogRecord
from worker.runtime.api import LogOrigin

_ERROR, _INFORMATION = 3, 6
_NANOSECONDS, _MILLISECONDS = 1_000_000_000, 1000
_DEFAULT_LEVEL = 6  # of zlib, whose own number for it gzip does not take

_GELF_MAGIC = b"\x1e\x0f"
_GELF_CHUNK_BYTES, _GELF_CHUNKS_MAX = 1408, 128
# How much of a line is sent by UDP. The last one fits into the chunks of a message in any case.
_GELF_CHARACTERS = (1 << 20, 100_000, 20_000)
# A datagram of UDP takes little more.
_SYSLOG_BYTES_MAX = 60_000


class LogSource(msgspec.Struct, frozen=True, kw_only=True):
    """Whose output it is.

    Attributes:
        container_id: 64 hex digits.
        origin: what else is told of the container.
        command: its command line.
        created_at: when it was made, in seconds since the epoch.
        details: the variables and labels that the driver's options ask for.
        hostname: the node's.
        pid: the daemon's.
        zone: the time zone for formats that do not name it; None for the node's.
    """

    container_id: str
    origin: LogOrigin
    command: str = ""
    created_at: float = 0.0
    details: tuple[tuple[str, str], ...] = ()
    hostname: str
    pid: int
    zone: dt.tzinfo | None = None


class Written(msgspec.Struct, frozen=True):
    """Messages, and what the receiver is to answer; "" for nothing."""

    messages: tuple[bytes, ...]
    receipt: str = ""


Writer = Callable[[Sequence[LogRecord]], Written]


def writer_of(target: LogTarget, source: LogSource) -> Writer:
    """Return the function that writes lines for a target."""
    if target.driver == "fluentd":
        return lambda records: _fluentd(target, source, records)
    write = {"syslog": _syslog, "gelf": _gelf, "journald": _journald}[target.driver]
    return lambda records: Written(
        tuple(message for one in records for message in write(target, source, one))
    )


def _line(record: LogRecord) -> bytes:
    return record.data.removesuffix(b"\n").removesuffix(b"\r")


def _text(record: LogRecord) -> str:
    return _line(record).decode(errors="replace")


def _severity(record: LogRecord) -> int:
    return _ERROR if record.stream == "stderr" else _INFORMATION


def _moment(record: LogRecord, zone: dt.tzinfo | None = dt.UTC) -> dt.datetime:
    return dt.datetime.fromtimestamp(record.time_ns // 1000 / 1_000_000, zone)


# --- syslog -----------------------------------------------------------------------------------


def _syslog(target: LogTarget, source: LogSource, record: LogRecord) -> list[bytes]:
    priority = f"<{target.facility * 8 + _severity(record)}>"
    tag = re.sub(r"[^!-~]", "_", source.origin.tag) or "-"
    if target.format.startswith("rfc5424"):
        unit = "microseconds" if target.format.endswith("micro") else "seconds"
        stamp = _moment(record).isoformat(timespec=unit).replace("+00:00", "Z")
        # The tag is both the program's name and the message's ID, as in Docker.
        head = f"{priority}1 {stamp} {source.hostname} {tag[:48]} {source.pid} {tag[:32]} - "
    else:
        host = f"{source.hostname} " if target.format else ""
        moment = _moment(record, source.zone)
        head = f"{priority}{moment:%b} {moment.day:2} {moment:%H:%M:%S} {host}{tag}[{source.pid}]: "
    message = head.encode() + _line(record)
    if target.transport in {"udp", "unixgram"}:
        return [message[:_SYSLOG_BYTES_MAX]]
    if target.transport == "tcp+tls" and target.format.startswith("rfc5424"):
        return [b"%d %s" % (len(message), message)]
    return [message + b"\n"]


# --- GELF -------------------------------------------------------------------------------------


def _gelf(target: LogTarget, source: LogSource, record: LogRecord) -> list[bytes]:
    line = _text(record)
    if not line:
        return []  # Its readers refuse messages without a text.
    if target.transport != "udp":
        return [_gelf_message(source, record, line) + b"\0"]
    for number in _GELF_CHARACTERS:
        described = _gelf_message(source, record, line[:number])
        chunks = _chunks(_compressed(target, described), source, record)
        if len(chunks) <= _GELF_CHUNKS_MAX:
            return chunks
    # The labels and variables alone are too long.
    source = msgspec.structs.replace(source, details=(), command="")
    message = _gelf_message(source, record, line[: _GELF_CHARACTERS[-1]])
    return _chunks(_compressed(target, message), source, record)


def _gelf_message(source: LogSource, record: LogRecord, line: str) -> bytes:
    created = dt.datetime.fromtimestamp(source.created_at, dt.UTC)
    fields = {
        "version": "1.1",
        "host": source.hostname,
        "short_message": line,
        "timestamp": record.time_ns // (_NANOSECONDS // _MILLISECONDS) / _MILLISECONDS,
        "level": _severity(record),
        "_container_id": source.container_id,
        "_container_name": source.origin.container_name,
        "_image_id": source.origin.image_id,
        "_image_name": source.origin.image_name,
        "_command": source.command,
        "_tag": source.origin.tag,
        "_created": created.isoformat().replace("+00:00", "Z"),
    }
    fields |= {f"_{name.removeprefix('_')}": value for name, value in source.details}
    return msgspec.json.encode(fields)


def _compressed(target: LogTarget, message: bytes) -> bytes:
    level = _DEFAULT_LEVEL if target.level < 0 else target.level
    if target.compression == "gzip":
        return gzip.compress(message, level, mtime=0)
    return zlib.compress(message, level) if target.compression == "zlib" else message


def _chunks(message: bytes, source: LogSource, record: LogRecord) -> list[bytes]:
    if len(message) <= _GELF_CHUNK_BYTES:
        return [message]
    parts = [
        message[start : start + _GELF_CHUNK_BYTES]
        for start in range(0, len(message), _GELF_CHUNK_BYTES)
    ]
    if len(parts) > _GELF_CHUNKS_MAX:
        return parts  # They are too many to be sent.
    seed = f"{source.container_id} {record.time_ns} ".encode() + message
    name = hashlib.blake2b(seed, digest_size=8).digest()
    return [
        _GELF_MAGIC + name + bytes((number, len(parts))) + part for number, part in enumerate(parts)
    ]


# --- fluentd ----------------------------------------------------------------------------------


def _fluentd(target: LogTarget, source: LogSource, records: Sequence[LogRecord]) -> Written:
    """Write lines in forward mode: all of them with one tag, and one receipt."""
    common = {
        "container_id": source.container_id,
        "container_name": f"/{source.origin.container_name}",
        **dict(source.details),
    }
    entries = []
    for record in records:
        seconds, nanoseconds = divmod(record.time_ns, _NANOSECONDS)
        exact = msgspec.msgpack.Ext(0, struct.pack(">II", seconds, nanoseconds))
        described = {**common, "source": record.stream, "log": _text(record)}
        entries.append((exact if target.has_fractions else seconds, described))
    receipt = ""
    option: dict[str, object] = {"size": len(entries)}
    if target.is_acknowledged:
        seed = msgspec.msgpack.encode((source.container_id, entries))
        receipt = option["chunk"] = hashlib.blake2b(seed, digest_size=16).hexdigest()
    return Written((msgspec.msgpack.encode((source.origin.tag, entries, option)),), receipt)


# --- journald ---------------------------------------------------------------------------------


def _journald(_target: LogTarget, source: LogSource, record: LogRecord) -> list[bytes]:
    origin = source.origin
    moment = _moment(record).isoformat().replace("+00:00", "Z")
    fields = {_journal_name(name): value.encode() for name, value in source.details}
    fields.pop("", None)
    fields |= {
        "PRIORITY": b"%d" % _severity(record),
        "CONTAINER_ID": source.container_id[:12].encode(),
        "CONTAINER_ID_FULL": source.container_id.encode(),
        "CONTAINER_NAME": origin.container_name.encode(),
        "CONTAINER_TAG": origin.tag.encode(),
        "IMAGE_NAME": origin.image_name.encode(),
        "SYSLOG_IDENTIFIER": origin.tag.encode(),
        "SYSLOG_TIMESTAMP": moment.encode(),
        "MESSAGE": _line(record),
    }
    return [b"".join(_journal_field(name, value) for name, value in fields.items())]


def _journal_name(name: str) -> str:
    """Return a name that the journal takes: capital letters, digits, and underscores inside."""
    return re.sub(r"[^A-Z0-9]", "_", name.upper()).lstrip("_")


def _journal_field(name: str, value: bytes) -> bytes:
    if b"\n" in value:
        return b"%s\n%s%s\n" % (name.encode(), struct.pack("<Q", len(value)), value)
    return b"%s=%s\n" % (name.encode(), value)
