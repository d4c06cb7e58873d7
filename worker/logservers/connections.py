"""Alias of `worker.runtime.logservers.connections`."""

from worker.runtime.logservers.connections import (
    CONNECT_SECONDS_MAX,
    RECEIPT_SECONDS_MAX,
    LogConnection,
    connect,
    refuse_missing,
)

__all__ = [
    "CONNECT_SECONDS_MAX",
    "RECEIPT_SECONDS_MAX",
    "LogConnection",
    "connect",
    "refuse_missing",
]
