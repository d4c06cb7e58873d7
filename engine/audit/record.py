"""A record of the audit log, which is one line of JSON in files, responses and syslog. Pure."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping
from typing import Literal

import msgspec

Result = Literal["running", "ok", "failed", "denied", "interrupted", "unknown"]
"""`interrupted`: the caller hung up before the response. `unknown`: the daemon died meanwhile."""

LONG_SECONDS = 1.0
"""A request that takes longer is shown twice: when it starts, and with its result."""


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, rename="pascal"):
    """The start or the result of a request.

    Attributes:
        time: when the record was made.
        i_d: the request's ID, which is the same in all its records.
        user: the principal's name; `user_kind`, `user_i_d` and `source` are its other fields.
        node: the hostname of the node that made the record, whose ID is `node_i_d`.
        via: the manager that passed the request to this node, and has a record of its own.
        kind: the kind of the object, whose name is `object` and whose ID is `object_i_d`.
        reason: why the request was denied.
        seconds: the time since the request's start was recorded.
    """

    time: dt.datetime
    i_d: str
    result: Result
    action: str
    user: str = ""
    user_kind: str = ""
    user_i_d: str = ""
    source: str = ""
    node: str = ""
    node_i_d: str = ""
    via: str = ""
    kind: str = ""
    object: str = ""
    object_i_d: str = ""
    details: Mapping[str, str] = {}
    status: int = 0
    reason: str = ""
    seconds: float = 0.0


class Notice(msgspec.Struct, frozen=True, omit_defaults=True, rename="pascal"):
    """A line of an audit stream that is no record.

    Attributes:
        warning: which records are missing, and why.
        is_current: whether this line ends the stored records.
        note: where further records are; unlike a warning, it is no failure.
    """

    warning: str = ""
    is_current: bool = False
    note: str = ""


class Selection(msgspec.Struct, frozen=True):
    """Which records a reader wants.

    Attributes:
        since: only records after this time.
        user: only those of the principal with this name or ID.
    """

    since: dt.datetime | None = None
    user: str = ""

    def has(self, record: AuditRecord) -> bool:
        """Tell whether a record is wanted."""
        is_recent = self.since is None or record.time > self.since
        return is_recent and (not self.user or self.user in {record.user, record.user_i_d})


_ENCODER = msgspec.json.Encoder()
_DECODER = msgspec.json.Decoder(AuditRecord)


def lines_of(records: list[AuditRecord]) -> bytes:
    """Encode records, each as a line."""
    return _ENCODER.encode_lines(records)


def record_in(line: bytes) -> AuditRecord | None:
    """Decode a line; None if it is no record, as after a power loss in the middle of a write."""
    try:
        record = _DECODER.decode(line)
    except msgspec.DecodeError, UnicodeError:
        return None
    return record if record.time.tzinfo is not None else None


def moment_of(seconds: float) -> dt.datetime:
    """Convert seconds since the epoch to a record's time."""
    return dt.datetime.fromtimestamp(seconds, dt.UTC)
