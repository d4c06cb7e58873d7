"""The resource limits of processes that a container may have, by setrlimit(2). Pure."""

from __future__ import annotations

from proto.errors import InvalidError

ULIMITS = frozenset(
    {
        *("core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile"),
        *("nproc", "rss", "rtprio", "rttime", "sigpending", "stack"),
    }
)
UNLIMITED = -1


def check_ulimit(name: str, soft: int, hard: int) -> None:
    """Refuse a limit that the kernel does not have, or would not take.

    Raises:
        InvalidError: the name is unknown, or the numbers exclude each other.
    """
    if not name:
        raise InvalidError("a ulimit has no name: use NAME=SOFT[:HARD], such as nofile=1024:2048")
    if name.lower() not in ULIMITS:
        raise InvalidError(f"invalid ulimit type: {name}")
    if soft < UNLIMITED or hard < UNLIMITED:
        raise InvalidError(f"ulimit {name} cannot be negative (-1 means no limit)")
    if hard != UNLIMITED and (soft == UNLIMITED or soft > hard):
        raise InvalidError(f"ulimit {name}: the soft limit {soft} is above the hard limit {hard}")
