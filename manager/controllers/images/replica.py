"""The loops of a manager: keep a copy of every image, verify the copies, and collect garbage.

Changes only wake the loops. Each round compares the disk with the replicated state
(`plan_replica`), so nothing has to be remembered across a crash or a change of the leader.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import structlog

from manager.controllers.images.copies import Copies
from manager.controllers.images.peers import Peers
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, RETRY, Result
from manager.store.images.bucket import active_storage, images_with
from manager.store.images.copies import ReplicaPlan, cached_blobs, evicted, plan_replica
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError
from proto.objects import ClusterImage, StorageSettings
from proto.system.pacing import rest_after
from proto.system.waiting import until_first
from worker.diskspace import spare_bytes

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ROUND_SECONDS = 3.0
"""How often a manager lists its blobs, and the leader collects images."""

RETENTION_ROUNDS = 3
"""The leader applies the retention rules of the store's names in every so many rounds."""

FETCHES_MAX = 4
"""How many images a manager fetches at once."""

VERIFY_SECONDS = 24 * 3600.0
"""How often a manager reads each blob. It also does after its start, and when a file changes."""

_VERIFY_REST_FACTOR = 4
_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX = 1.0, 12.0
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
        self._loop = Reconciler(
            self._reconcile, Retry("image_copies_not_reconciled", _RETRY_SECONDS_MIN, level="info")
        )
        self._fetches = WorkQueue(
            self._fetch,
            Retry("image_not_copied", _RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX),
            runs_max=FETCHES_MAX,
            urgent_runs=FETCHES_MAX,
            on_finish=self._loop.wake,
        )
        self._problems: dict[str, str] = {}
        # For each image whose fetch has failed, its lease and holders then.
        self._failed: dict[str, object] = {}
        self._used_at: dict[str, float] = {}
        self._unverified: list[str] = []
        self._rounds = 0

    async def run(self) -> None:
        """Work until cancelled."""
        await self._directory.scan()
        retry = Retry("image_round_failed", ROUND_SECONDS)
        await until_first(
            self._loop.run(self._manager.store.watch(ClusterImage, StorageSettings)),
            self._loop.wake_on(self._copies.changed),
            self._fetches.run(),
            Reconciler(self._collect, retry).run(delay_seconds=ROUND_SECONDS),
            Reconciler(self._scrub, retry).run(delay_seconds=ROUND_SECONDS),
        )

    async def _collect(self) -> Result:
        self._rounds += 1
        try:
            await self._directory.scan()
            if self._manager.store.term:
                for digest in await self._manager.control.images.collect(self._clock.wall()):
                    log.info("unused_image_deleted", digest=digest)
            if self._manager.store.term and self._rounds % RETENTION_ROUNDS == 0:
                for name in await self._manager.control.images.apply_retention(self._clock.wall()):
                    log.info("image_name_expired", image=name)
        finally:
            self._copies.changed.set()
        return ROUND_SECONDS + len(self._directory.sizes) / 10_000

    def _plan(self) -> ReplicaPlan:
        view, directory = self._manager.store.view(), self._directory
        kept = {*directory.leased, *(upload.digest for upload in view.uploads)}
        me = self._peers.me.node_id
        has_bucket = active_storage(view) is not None
        return plan_replica(
            view.images, me, directory.sizes, kept, self._problems, has_bucket=has_bucket
        )

    async def _reconcile(self) -> Result:
        self._forget_old_problems()
        plan = self._plan()
        self._queue_fetches(plan.fetch)
        if plan.report is not None:
            await self._peers.tell_leader(self._manager, plan.report)
        if plan.delete:
            await self._delete_unused()
        if self._evictions():
            await self._evict()
        await rest_after(len(self._manager.store.view().images))
        return IDLE

    def _forget_old_problems(self) -> None:
        """Do not hold an earlier failure against a new upload: the disk may have room by now."""
        images = self._manager.store.view().images
        for digest, state in self._failed.items():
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

    def _queue_fetches(self, images: list[ClusterImage]) -> None:
        wanted: dict[str, object] = {image.id: _state_of(image) for image in images}
        self._problems = {key: text for key, text in self._problems.items() if key in wanted}
        self._failed = {key: state for key, state in self._failed.items() if key in wanted}
        self._fetches.set_keys(
            wanted,
            urgent={image.id for image in images if image.leased_until},  # A build waits for them.
            cancel=lambda digest: digest not in self._manager.store.view().images,
        )

    async def _fetch(self, digest: str) -> Result:
        image = self._manager.store.view().images.get(digest)
        if image is None or self._copies.has_all(image):
            return DONE
        try:
            await self._copies.ensure_all(self._manager, image)
        except SwarmError as error:
            if digest not in self._failed:
                log.warning("image_not_copied", digest=digest, error=error.message)
            self._failed[digest] = _state_of(image)
            # Others need to know only what will not pass by asking another node.
            self._problems[digest] = "" if isinstance(error, UnavailableError) else error.message
            return RETRY
        except Exception:  # A restart of the loop would interrupt the other fetches each time.
            log.exception("image_fetch_crashed", digest=digest)
            return RETRY
        log.info("image_copied", digest=digest, size_bytes=image.size_bytes)
        return DONE

    async def _scrub(self) -> Result:
        """Verify the next blob that is due, with a fifth of one processor at most."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        self._unverified = self._unverified or [
            digest
            for digest, modified in self._directory.modified.items()
            if (last := self._copies.verified.get(digest)) is None
            or last[0] != modified
            or now - last[1] > VERIFY_SECONDS
        ]
        if self._unverified:
            await self._copies.verify(self._unverified.pop())
        rest_seconds = min(ROUND_SECONDS, _VERIFY_REST_FACTOR * (loop.time() - now))
        return rest_seconds if self._unverified else ROUND_SECONDS


def _state_of(image: ClusterImage) -> object:
    """Return the part of an image whose change is a reason to fetch it again at once."""
    return image.leased_until, image.holders
