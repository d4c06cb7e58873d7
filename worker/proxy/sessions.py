"""Reads HAProxy's `show sess`. Pure."""

from __future__ import annotations

import re
from collections.abc import Container

from worker.proxy.plan import ServerName

# Source: src/stream.c. An age has its two largest units, as in `1m5s` or `2h10m`.
_SESSION = re.compile(r"^(0x[0-9a-f]+): .* be=(\S+) srv=(\S+) .*\bage=(\S+)", re.MULTILINE)
_STATUS = re.compile(r"^\s*txn=.* status=[1-5][0-9][0-9] ", re.MULTILINE)
_PART = re.compile(r"([0-9]+)([dhms])")
_SECONDS = {"d": 86_400, "h": 3600, "m": 60, "s": 1}


def list_old_sessions(text: str, servers: Container[ServerName], seconds: float) -> list[str]:
    """Return the IDs of the requests and tunnels to some servers that are at least so old."""
    return [
        session
        for session, backend, server, age in _SESSION.findall(text)
        if (backend, server) in servers
        if sum(int(count) * _SECONDS[unit] for count, unit in _PART.findall(age)) >= seconds
    ]


def has_response(dump: str) -> bool:
    """Tell from the output of `show sess ID` whether the response has begun."""
    return _STATUS.search(dump) is not None
