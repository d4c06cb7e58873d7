"""The options of the audit log. Pure."""

from __future__ import annotations

from typing import Literal

import msgspec

from proto.containers.logtargets import LogTarget

Level = Literal["off", "changes", "all"]
"""`changes` records writes, reads of sensitive data, and denials."""

SIZE_BYTES_DEFAULT = 64 << 20
SIZE_BYTES_MIN = 64 << 10


class AuditSettings(msgspec.Struct, frozen=True):
    """What a daemon records, how much of it it keeps, and where it sends a copy."""

    level: Level = "changes"
    size_bytes_max: int = SIZE_BYTES_DEFAULT
    syslog: LogTarget | None = None
