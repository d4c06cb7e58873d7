"""Decides which logs of removed tasks are deleted. Pure."""

from __future__ import annotations

import heapq
from collections.abc import Iterable
from typing import NamedTuple

KEPT_SECONDS = 7 * 24 * 3600
BUDGET_PERCENT = 10
"""The share of its disk that a node gives to these logs, up to `BUDGET_BYTES_MAX`."""
BUDGET_BYTES_MAX = 4 << 30
TASKS_MAX = 20_000


class Entry(NamedTuple):
    """The kept log of one task; `removed_at` is in seconds since the epoch."""

    removed_at: int
    service_id: str
    task_id: str
    size_bytes: int


def compute_budget(disk_bytes: int) -> int:
    """Return how many bytes the logs may take on a disk of this size."""
    return min(BUDGET_BYTES_MAX, disk_bytes * BUDGET_PERCENT // 100)


def choose_deleted(entries: Iterable[Entry], now: float, bytes_max: int) -> list[Entry]:
    """Return the entries that have expired, and those beyond the limits."""
    everything = sorted(entries)
    kept = [entry for entry in everything if now - entry.removed_at < KEPT_SECONDS]
    kept = _trim(kept, [1] * len(kept), TASKS_MAX)
    left = set(_trim(kept, [entry.size_bytes for entry in kept], bytes_max))
    return [entry for entry in everything if entry not in left]


def _trim(entries: list[Entry], weights: list[int], limit: int) -> list[Entry]:
    """Leave out the oldest entry of the service that has most, until the rest fits.

    So a service that floods its log, or crashes in a loop, does not displace the others.
    """
    surplus, queues = sum(weights) - limit, dict[str, list[int]]()
    for index in reversed(range(len(entries))):
        queues.setdefault(entries[index].service_id, []).append(index)
    largest = [(-sum(weights[i] for i in queue), queue[-1]) for queue in queues.values()]
    heapq.heapify(largest)
    dropped = set[int]()
    while surplus > 0 and largest:
        negated, index = heapq.heappop(largest)
        queue = queues[entries[index].service_id]
        dropped.add(queue.pop())
        surplus -= weights[index]
        if queue:
            heapq.heappush(largest, (negated + weights[index], queue[-1]))
    return [entry for index, entry in enumerate(entries) if index not in dropped]
