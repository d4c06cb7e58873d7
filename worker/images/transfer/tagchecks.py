"""Decides when a task asks the registry whether its image's tag has moved. Pure.

Only a tag that a pull has set on this node is checked. The tasks of one deployment or update share
one check, however long the rollout takes, and so do tasks that were created together. A later task,
such as a restart or a new replica, and every new version of the service check again.
"""

from __future__ import annotations

import msgspec

from proto.ids import ServiceID, TaskID
from proto.images.references import is_digest, is_hex_id, parse_tagged
from proto.objects import Task
from worker.images.api import Image

CONNECT_SECONDS = 2.0
"""How long a check waits for a connection to the registry."""

RECONNECT_SECONDS = 0.5
"""The same for `SILENT_SECONDS` after a check that has waited in vain. The registry is still tried,
so that an update sees a moved tag as soon as the registry is back."""

SILENT_SECONDS = 300.0

SHARED_SECONDS_MAX = 3600.0
"""How long the result of a check is kept after a task has last used it."""

RESULTS_MAX = 1024
_TOGETHER_SECONDS = 1.0


class _Result(msgspec.Struct, kw_only=True):
    """A check's error, or "", and the tasks that have used it; `created_at` is the first task's."""

    error: str
    created_at: float
    used_at: float
    tasks_by_slot: dict[int, TaskID]


def is_pulled_tag(ref: str, image: Image) -> bool:
    """Tell whether the reference by which an image was found is a tag that came from a registry."""
    if not image.pulled_tags or is_digest(ref) or is_hex_id(ref):
        return False
    return parse_tagged(ref).familiar in image.pulled_tags


class TagChecks:
    """The results of this node's checks. Times are in monotonic seconds."""

    def __init__(self) -> None:
        """Begin without results."""
        self._results: dict[tuple[ServiceID, int], _Result] = {}
        self._silent_until: dict[str, float] = {}

    def shared_result(self, task: Task, now: float) -> str | None:
        """Return the error, or "", of a check that counts for a task; None if it needs its own."""
        result = self._results.get((task.service_id, task.spec_version))
        if result is None or now - result.used_at > SHARED_SECONDS_MAX:
            return None
        is_replacement = task.attempts is not None and not task.attempts.restarts
        is_together = task.created_at <= result.created_at + _TOGETHER_SECONDS
        is_first_in_slot = result.tasks_by_slot.get(task.slot, task.id) == task.id
        if not is_first_in_slot or not (is_replacement or is_together):
            return None
        result.used_at, result.tasks_by_slot[task.slot] = now, task.id
        return result.error

    def record(self, task: Task, error: str, now: float) -> None:
        """Keep the result of a task's check or pull."""
        key = (task.service_id, task.spec_version)
        self._results.pop(key, None)
        self._results[key] = _Result(
            error=error, created_at=task.created_at, used_at=now, tasks_by_slot={task.slot: task.id}
        )
        if len(self._results) > RESULTS_MAX:
            del self._results[next(iter(self._results))]

    def connect_seconds(self, registry: str, now: float) -> float:
        """Return how long a check may wait for a connection to a registry."""
        is_silent = now < self._silent_until.get(registry, now)
        return RECONNECT_SECONDS if is_silent else CONNECT_SECONDS

    def note_registry(self, registry: str, *, is_available: bool, began: float, now: float) -> None:
        """Note how a check has ended. Short attempts do not extend the time of short attempts."""
        self._silent_until = {name: end for name, end in self._silent_until.items() if end > now}
        if is_available:
            self._silent_until.pop(registry, None)
        elif now - began >= CONNECT_SECONDS:
            self._silent_until.setdefault(registry, now + SILENT_SECONDS)
