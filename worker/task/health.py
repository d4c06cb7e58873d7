"""Alias of `worker.options.health`."""

from worker.options.health import (
    INTERVAL_SECONDS,
    RETRIES,
    START_INTERVAL_SECONDS,
    TIMEOUT_SECONDS,
    Health,
    HealthMonitor,
    command_of,
    merged,
)

__all__ = [
    "INTERVAL_SECONDS",
    "RETRIES",
    "START_INTERVAL_SECONDS",
    "TIMEOUT_SECONDS",
    "Health",
    "HealthMonitor",
    "command_of",
    "merged",
]
