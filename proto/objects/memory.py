"""What a node has measured of its memory, for the placement of evacuated tasks. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.ids import ServiceID
from proto.objects.spec import Stored

SERVICES_MAX = 128
"""How many services a node reports; it reports the largest."""
TASK_BYTES_MIN = 16 * 1024 * 1024
"""Smaller tasks count as other use, and smaller changes are not reported."""

_TASK_CHANGE, _NODE_CHANGE = 0.25, 0.1


class MemoryUse(Stored, frozen=True):
    """The use of a node's memory.

    Attributes:
        services: for each service the bytes of its largest task.
        other_bytes: what everything else uses, such as the system and standalone containers.
    """

    services: tuple[tuple[ServiceID, int], ...] = ()
    other_bytes: int = 0

    def differs_from(self, other: MemoryUse, total_bytes: int) -> bool:
        """Tell whether the difference is worth a write to the cluster's state."""
        if abs(self.other_bytes - other.other_bytes) > total_bytes * _NODE_CHANGE:
            return True
        new, old = dict(self.services), dict(other.services)
        pairs = ((new.get(key, TASK_BYTES_MIN), old.get(key, TASK_BYTES_MIN)) for key in new | old)
        return any(abs(a - b) > max(b * _TASK_CHANGE, TASK_BYTES_MIN) for a, b in pairs)


def summarize_memory(used_bytes: int, tasks: Iterable[tuple[ServiceID, int]]) -> MemoryUse:
    """Return a node's report, given what the machine and each of its tasks use."""
    sizes: dict[ServiceID, list[int]] = {}
    for service_id, size in tasks:
        sizes.setdefault(service_id, []).append(size)
    largest = sorted(((max(found), key) for key, found in sizes.items()), reverse=True)
    services = sorted((key, size) for size, key in largest[:SERVICES_MAX] if size >= TASK_BYTES_MIN)
    counted = sum(sum(sizes[key]) for key, _ in services)
    return MemoryUse(services=tuple(services), other_bytes=max(used_bytes - counted, 0))
