"""The leader's upkeep of the pull-through cache: fetch what services use, and expire the rest.

A node that has an image does not ask for it. So the leader fetches the images of all services, for
the platforms of all nodes, before a registry fails.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import structlog

from manager.control.storage import cache as rules
from manager.controllers.images.cache import ImageCache
from manager.controllers.images.copies import Copies
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, RETRY, Result
from manager.store import View
from proto.clock import Clock
from proto.images.imagecache import CacheRequest, task_access
from proto.images.platform import architecture_of
from proto.images.references import Reference, has_host, parse_reference
from proto.objects import CachedImage, Service
from proto.system.pacing import rest_after
from proto.system.waiting import until_first

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ROUND_SECONDS = 2.0
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 10.0, 900.0
"""The pause after a failure to fetch a service's image, which doubles up to the second number."""


class CacheKeeper:
    """Keeps the cache during one term of a leader."""

    def __init__(self, manager: Manager, cache: ImageCache, copies: Copies, clock: Clock) -> None:
        """Keep the parts."""
        self._store = manager.store
        self._cache = cache
        self._copies = copies
        self._clock = clock
        # For each request, its row in the store.
        self._fetched: dict[CacheRequest, str] = {}
        retry = Retry("image_not_prefetched", RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
        self._fetches = WorkQueue(self._fetch, retry, runs_max=1)

    async def run(self) -> None:
        """Work until cancelled."""
        retry = Retry("cache_round_failed", ROUND_SECONDS)
        try:
            await self._copies.directory.open()
            await until_first(
                Reconciler(self._expire, retry).run(delay_seconds=ROUND_SECONDS),
                Reconciler(self._queue_fetches, retry).run(delay_seconds=ROUND_SECONDS),
                self._fetches.run(),
            )
        finally:
            await self._cache.close()

    async def _expire(self) -> Result:
        view, now = self._store.view(), self._clock.wall()
        entries = view.table(CachedImage)
        if not len(entries):
            return ROUND_SECONDS
        used = rules.users_of(view)
        gone = rules.expired(view, used, now, self._copies.has_all)
        due = [row.id for row in entries if row.id in used and rules.is_use_due(view, row, now)]
        if gone:
            await self._store.batch(gone, rules.remove_entry)
            log.info("cached_images_expired", count=len(gone))
        if due:
            await self._store.batch(due, rules.note_use)
        await rest_after(10 * (len(view.services) + len(entries)))
        return ROUND_SECONDS

    async def _queue_fetches(self) -> Result:
        view = self._store.view()
        if rules.cache_of(view) is None:
            self._fetches.set_keys({})
            return ROUND_SECONDS
        platforms = {
            (found.os, architecture_of(found.architecture).name)
            for found in (node.description.platform for node in view.nodes)
            if found.os
        }
        wanted = {r: None for row in view.services for r in _requests(view, row, platforms)}
        self._fetched = {r: row for r, row in self._fetched.items() if r in wanted}
        self._fetches.set_keys(
            {r: None for r in wanted if r in self._fetches or not self._is_done(r)}
        )
        await rest_after(10 * len(view.services))
        return ROUND_SECONDS

    async def _fetch(self, request: CacheRequest) -> Result:
        if self._is_done(request):
            return DONE
        answer = await self._cache.serve(request)
        if answer.files is None:
            return RETRY
        self._fetched[request] = answer.files.id
        return RETRY_SECONDS_MIN  # An image that leaves the cache at once is not fetched sooner.

    def _is_done(self, request: CacheRequest) -> bool:
        """Tell whether the cache has an image; a pull for another platform may move its tag."""
        view, part = self._store.view(), self._fetched.get(request, "")
        if not rules.has_part(view, part):
            return False
        entry = rules.find_entry(view, parse_reference(request.reference))
        return not request.platform or (entry is not None and part in entry.images)


def _requests(view: View, service: Service, nodes: set[tuple[str, str]]) -> list[CacheRequest]:
    """Return what the cache needs for a service: its tag, and its image for each platform."""
    task = service.spec.task
    reference = rules.outside_reference(task)
    if reference is None or not rules.takes(view, reference.domain):
        return []
    if not reference.digest and not has_host(task.container.image):
        return []  # It may be an image that only the nodes have.

    def request(name: Reference, platform: str = "") -> CacheRequest:
        access, auth = task_access(task.ownership), service.registry_auth
        return CacheRequest(reference=name.full(), auth=auth, access=access, platform=platform)

    allowed = {(p.os, architecture_of(p.architecture).name) for p in task.placement.platforms}
    found = [request(reference, "/".join(pair)) for pair in sorted(nodes & allowed or nodes)]
    if reference.digest and reference.tag:  # A stack that is deployed again names only the tag.
        found.append(request(reference._replace(digest="")))
    return found
