"""The loops of a manager: keep a copy of every image, verify the copies, and collect garbage.

Changes only wake the loops. Each round compares the disk with the replicated state
(`plan_replica`), so nothing has to be remembered across a crash or a change of the leader.
"""

from __future__ import annotations

import asyncio
import itertools
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.controllers.images.copies import Copies
from manager.controllers.images.peers import Peers
from manager.store.bucket import active_storage, images_with
from manager.store.imagecopies import ReplicaPlan, cached_blobs, evicted, plan_replica
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.objects import ClusterImage, StorageSettings
from proto.system.pacing import rest_after
from proto.system.waiting import until_first
from worker.diskspace import spare_bytes

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ROUND_SECONDS = 3.0
"""How often a manager lists its blobs, repeats failed fetches, and the leader collects images."""

RETENTION_ROUNDS = 3
"""The leader applies the retention rules of the store's names in every so many rounds."""

FETCHES_MAX = 4
"""How many images a manager fetches at once."""

VERIFY_SECONDS = 24 * 3600.0
"""How often a manager reads each blob. It also does after its start, and when a file changes."""

_VERIFY_REST_FACTOR = 4
_RETRY_SECONDS_MAX = 12.0
_BARRIER_SECONDS_MAX = 2.0


class Replica:
    """Keeps this manager's copies, for as long as it is one."""

    def __init__(self, manager: Manager, copies: Copies, peers: Peers, clock: Clock) -> None:
        """Keep the parts."""
        self._manager = manager
        self._copies = copies
        self._directory = copies.directory
        self._peers = peers
        self._clock = clock
        self._fetches: dict[str, asyncio.Task[None]] = {}
        self._problems: dict[str, str] = {}
        # For each image whose fetch has failed: its lease and holders then, the time of the next
        # attempt, and the pause before that.
        self._retries: dict[str, tuple[object, float, float]] = {}
        self._used_at: dict[str, float] = {}

    async def run(self) -> None:
        """Work until cancelled."""
        await self._directory.scan()
        try:
            await until_first(self._follow(), self._reconcile(), self._tick(), self._scrub())
        finally:
            fetches = list(self._fetches.values())
            for fetch in fetches:
                fetch.cancel()
            await asyncio.gather(*fetches, return_exceptions=True)

    async def _follow(self) -> None:
        async with self._manager.store.watch(ClusterImage, StorageSettings) as watch:
            self._copies.changed.set()
            async for _ in watch:
                self._copies.changed.set()

    async def _tick(self) -> None:
        for rounds in itertools.count(1):
            await asyncio.sleep(ROUND_SECONDS + len(self._directory.sizes) / 10_000)
            try:
                await self._directory.scan()
                if self._manager.store.term:
                    for digest in await self._manager.control.images.collect(self._clock.wall()):
                        log.info("unused_image_deleted", digest=digest)
                if self._manager.store.term and rounds % RETENTION_ROUNDS == 0:
                    images = self._manager.control.images
                    for name in await images.apply_retention(self._clock.wall()):
                        log.info("image_name_expired", image=name)
            except SwarmError as error:
                log.warning("image_round_failed", error=error.message)
            self._copies.changed.set()

    def _plan(self) -> ReplicaPlan:
        view, directory = self._manager.store.view(), self._directory
        kept = {*directory.leased, *(upload.digest for upload in view.uploads)}
        me = self._peers.me.node_id
        has_bucket = active_storage(view) is not None
        return plan_replica(
            view.images, me, directory.sizes, kept, self._problems, has_bucket=has_bucket
        )

    async def _reconcile(self) -> None:
        while True:
            await self._copies.changed.wait()
            self._copies.changed.clear()
            self._forget_old_problems()
            plan = self._plan()
            self._start_fetches(plan.fetch)
            try:
                if plan.report is not None:
                    await self._peers.tell_leader(self._manager, plan.report)
                if plan.delete:
                    await self._delete_unused()
                if self._evictions():
                    await self._evict()
            except (SwarmError, TimeoutError) as error:
                log.info("image_copies_not_reconciled", error=reason_of(error))
                await asyncio.sleep(1.0)
            await rest_after(len(self._manager.store.view().images))

    def _forget_old_problems(self) -> None:
        """Do not hold an earlier failure against a new upload: the disk may have room by now."""
        images = self._manager.store.view().images
        for digest, (state, _, _) in self._retries.items():
            image = images.get(digest)
            if image is not None and state != _state_of(image):
                self._problems.pop(digest, None)

    async def _delete_unused(self) -> None:
        """Delete the blobs that no image has, by a state that a majority has confirmed."""
        async with asyncio.timeout(_BARRIER_SECONDS_MAX):
            view = await self._manager.store.read_barrier()
        if view.cluster is None:
            return
        for digest in self._plan().delete:
            lock = self._directory.lock(digest)
            # A new image or upload may need it again.
            latest = self._manager.store.view()
            if latest.images.count("blob", digest) or digest in latest.images:
                continue
            if latest.uploads.count("digest", digest):
                continue
            if digest not in self._directory.leased and not lock.locked():
                async with lock:
                    await self._directory.remove(digest)
                self._copies.verified.pop(digest, None)

    def _evictions(self) -> list[str]:
        """Return the blobs beyond the cache's limit, if the bucket is known to have them."""
        view, directory, now = self._manager.store.view(), self._directory, self._clock.monotonic()
        settings = active_storage(view)
        cached = set() if settings is None else cached_blobs(view.images, self._peers.me.node_id)
        cached -= {*directory.leased, *(upload.digest for upload in view.uploads)}
        self._used_at = {
            digest: now if digest in directory.touched else self._used_at.get(digest, now)
            for digest in cached & directory.sizes.keys()
        }
        directory.touched.clear()
        if settings is None or not settings.is_checked or not self._used_at:
            return []
        sizes = {digest: directory.sizes[digest] for digest in self._used_at}
        return evicted(sizes, self._used_at, now, settings.cache_bytes, spare_bytes(directory.root))

    async def _evict(self) -> None:
        """Delete cached blobs, by a state that a majority has confirmed."""
        store = self._manager.store
        async with asyncio.timeout(_BARRIER_SECONDS_MAX):
            await store.read_barrier()
        for digest in self._evictions():
            view, lock = store.view(), self._directory.lock(digest)
            if active_storage(view) is None:
                return
            is_spare = all(image.is_in_bucket for image in images_with(view, digest))
            is_wanted = view.uploads.count("digest", digest) or digest in self._directory.leased
            if is_spare and not is_wanted and not lock.locked():
                async with lock:
                    await self._directory.remove(digest)
                self._copies.verified.pop(digest, None)

    def _start_fetches(self, images: list[ClusterImage]) -> None:
        wanted, now = {image.id for image in images}, self._clock.monotonic()
        self._problems = {key: text for key, text in self._problems.items() if key in wanted}
        self._retries = {key: retry for key, retry in self._retries.items() if key in wanted}
        for digest, fetch in self._fetches.items():
            if digest not in self._manager.store.view().images:
                fetch.cancel()
        # A build waits for the images that have a lease.
        for image in sorted(images, key=lambda image: not image.leased_until):
            state, due, _ = self._retries.get(image.id, (None, now, 0.0))
            is_due = due <= now or state != _state_of(image)
            has_room = len(self._fetches) < FETCHES_MAX * (2 if image.leased_until else 1)
            if is_due and has_room and image.id not in self._fetches:
                fetch = self._fetches[image.id] = asyncio.create_task(self._fetch(image))
                fetch.add_done_callback(partial(self._ended, image.id))

    def _ended(self, digest: str, fetch: asyncio.Task[None]) -> None:
        del self._fetches[digest]
        if not fetch.cancelled() and (bug := fetch.exception()) is not None:
            log.error("image_fetch_crashed", digest=digest, exc_info=bug)
        else:
            self._copies.changed.set()

    async def _fetch(self, image: ClusterImage) -> None:
        try:
            await self._copies.ensure_all(self._manager, image)
        except SwarmError as error:
            earlier = self._retries.get(image.id)
            pause = 1.0 if earlier is None else min(2 * earlier[2], _RETRY_SECONDS_MAX)
            self._retries[image.id] = (_state_of(image), self._clock.monotonic() + pause, pause)
            # Others need to know only what will not pass by asking another node.
            self._problems[image.id] = "" if isinstance(error, UnavailableError) else error.message
            if earlier is None:
                log.warning("image_not_copied", digest=image.id, error=error.message)
        else:
            log.info("image_copied", digest=image.id, size_bytes=image.size_bytes)

    async def _scrub(self) -> None:
        """Verify the blobs that are due, with a fifth of one processor at most."""
        loop = asyncio.get_running_loop()
        unverified: list[str] = []
        while True:
            verified, now = self._copies.verified, loop.time()
            if not unverified:
                await asyncio.sleep(ROUND_SECONDS)
                unverified = [
                    digest
                    for digest, modified in self._directory.modified.items()
                    if (last := verified.get(digest)) is None
                    or last[0] != modified
                    or now - last[1] > VERIFY_SECONDS
                ]
                continue
            await self._copies.verify(unverified.pop())
            await asyncio.sleep(min(ROUND_SECONDS, _VERIFY_REST_FACTOR * (loop.time() - now)))


def _state_of(image: ClusterImage) -> object:
    """Return the part of an image whose change is a reason to fetch it again at once."""
    return image.leased_until, image.holders
