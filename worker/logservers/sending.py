"""Alias of `worker.runtime.logservers.sending`."""

from worker.runtime.logservers.sending import (
    FINISH_SECONDS_MAX,
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    LogServers,
    Progress,
    Reading,
    has_rest,
    progress_of,
    source_of,
)

__all__ = [
    "FINISH_SECONDS_MAX",
    "RETRY_SECONDS",
    "RETRY_SECONDS_MAX",
    "LogServers",
    "Progress",
    "Reading",
    "has_rest",
    "progress_of",
    "source_of",
]
