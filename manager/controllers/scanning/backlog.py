"""Scans the images that nobody has asked for by name: pushed ones, and those of running tasks."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from manager.controllers.scanning.inventories import BACKLOG, Inventories
from manager.scanning.running import Running
from manager.scanning.sources import StoredImage
from manager.store import View
from proto.clock import Clock
from proto.errors import InvalidError, SwarmError
from proto.ids import NodeID
from proto.objects import ScanReport
from proto.system.backoff import grow_pause

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 5.0, 6 * 3600.0
INVALID_RETRY_SECONDS_MIN = 600.0
"""The first backoff for an image that is damaged or beyond a limit."""

FAILURES_MAX = 10_000


class _Failure(NamedTuple):
    reason: str
    backoff_seconds: float
    retry_at: float


class Backlog:
    """Finds what has no inventory yet, and remembers on this manager why a scan has failed."""

    def __init__(self, inventories: Inventories, clock: Clock) -> None:
        """Scan with `inventories`."""
        self._inventories = inventories
        self._clock = clock
        self._failures: dict[str, _Failure] = {}

    def reports(self, view: View) -> dict[str, ScanReport]:
        """Return the usable reports by their IDs, and by the keys of the tasks that they cover."""
        usable = filter(self._inventories.is_usable, view.table(ScanReport))
        return {key: report for report in usable for key in (report.id, *report.tasks)}

    def reason(self, key: str) -> str:
        """Say why a digest or a task's key has no report."""
        failure = self._failures.get(key)
        return (
            "it has not been scanned yet"
            if failure is None
            else f"the scan failed: {failure.reason}"
        )

    @contextlib.contextmanager
    def noting_failure(self, keys: Iterable[str]) -> Iterator[None]:
        """Record the error of a block for some keys, in place of raising it."""
        try:
            yield
        except SwarmError as error:
            least = (
                INVALID_RETRY_SECONDS_MIN if isinstance(error, InvalidError) else RETRY_SECONDS_MIN
            )
            for key in set(keys):
                old = self._failures.pop(key, None)
                backoff = grow_pause(old.backoff_seconds if old else 0, least, RETRY_SECONDS_MAX)
                self._failures[key] = _Failure(
                    error.message, backoff, self._clock.monotonic() + backoff
                )
            while len(self._failures) > FAILURES_MAX:
                del self._failures[next(iter(self._failures))]

    def _is_due(self, key: str) -> bool:
        failure = self._failures.get(key)
        return failure is None or failure.retry_at <= self._clock.monotonic()

    async def catch_up(
        self, view: View, tasks: Sequence[Running], digests: Iterable[str] = ()
    ) -> bool:
        """Scan the images of tasks and of the store that lack a report; tell whether any did."""
        known = self.reports(view)
        stored = dict.fromkeys((*(task.digest for task in tasks if task.digest), *digests))
        due = [digest for digest in stored if digest not in known and self._is_due(digest)]
        by_node: dict[NodeID, list[Running]] = {}
        for task in tasks:
            if not task.digest and task.key not in known and self._is_due(task.key):
                by_node.setdefault(task.task.node_id, []).append(task)
        for digest in due:
            with self.noting_failure([digest]):
                await self._inventories.of(StoredImage(digest), BACKLOG)
        for node_id, waiting in by_node.items():
            # Tasks on several nodes share the key of a pinned image.
            if left := [task for task in waiting if task.key not in known]:
                with self.noting_failure(task.key for task in left):
                    known |= await self._scan_node(node_id, left)
        return bool(due or by_node)

    async def _scan_node(self, node_id: NodeID, tasks: Sequence[Running]) -> dict[str, ScanReport]:
        images = await self._inventories.images_on(node_id)
        by_image: dict[str, list[Running]] = {}
        for task in tasks:
            by_image.setdefault(images.get(task.task.status.container_id, ""), []).append(task)
        found: dict[str, ScanReport] = {}
        for image_id, users in by_image.items():
            keys = [task.key for task in users]
            with self.noting_failure(keys):
                found |= dict.fromkeys(
                    keys, await self._inventories.of_tasks(image_id, users, BACKLOG)
                )
        return found
