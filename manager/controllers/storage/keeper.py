"""The leader's work on the bucket: move images in either direction, check it, and delete garbage.

Each round decides by the replicated state alone, so a new leader goes on where the last one ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.control.storage import bucket as changes
from manager.controllers.images.bucket import owner_key
from manager.controllers.images.copies import Copies
from manager.controllers.s3 import calls
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store.images.bucket import (
    StoredObject,
    active_storage,
    generation_of,
    images_with,
    key_of,
    location_of,
    object_at,
    objects_of,
    pending_images,
    storage_of,
)
from proto.errors import PreconditionError, SwarmError
from proto.images.bucket import ObjectLost
from proto.objects import ClusterImage, StorageSettings
from proto.system.pacing import rest_after
from proto.system.waiting import until_first
from worker.images.blobs.exchange import all_of

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


PROBE_SECONDS = 15.0
"""How often the leader asks whether the bucket responds."""

SWEEP_SECONDS = 300.0
"""How often it lists the bucket, to find lost objects. It also does after images were deleted."""

MOVES_MAX = 4
"""How many images it uploads at once."""

_SWEEP_SECONDS_MIN = 5.0
_ROUND_SECONDS = 0.5
_RETRY_SECONDS = 3.0
_REQUESTS_MAX = 6


async def _for_each[T](
    items: Iterable[T], work: Callable[[T], Awaitable[object]], width: int
) -> None:
    """Work on a few items at a time, until the first error."""
    shared = iter(items)

    async def worker() -> None:
        for item in shared:
            await work(item)

    await all_of(worker() for _ in range(width))


class BucketKeeper:
    """Keeps the bucket during one term of a leader."""

    def __init__(self, manager: Manager, copies: Copies) -> None:
        """Keep the parts."""
        self._manager = manager
        self._store = manager.store
        self._copies = copies
        self._now = asyncio.get_running_loop().time
        self._failed_at: dict[str, float] = {}
        self._move_problem = ""
        self._check_problem = ""
        self._probe_at = self._swept_at = -SWEEP_SECONDS
        self._probed_revision = 0
        self._has_uploads = self._is_taken = False
        # The revision and the images at the last sweep, and the images that have come since.
        self._swept_revision = 0
        self._seen: set[tuple[str, float]] = set()

    async def run(self) -> None:
        """Work until cancelled."""
        await self._copies.directory.open()
        retry = Retry("bucket_round_failed", _RETRY_SECONDS)
        loops = (
            Reconciler(partial(self._reconcile, work), retry, pause_seconds=_ROUND_SECONDS)
            for work in (self._move, self._check)
        )
        await until_first(*(loop.run(self._store.watch(StorageSettings)) for loop in loops))

    async def _reconcile(self, work: Callable[[StorageSettings], Awaitable[None]]) -> Result:
        if (settings := storage_of(self._store.view())) is None:
            return IDLE
        await work(settings)
        await rest_after(len(self._store.view().images))
        return _ROUND_SECONDS

    # --- moving ---

    async def _move(self, settings: StorageSettings) -> None:
        view = self._store.view()
        pending = pending_images(view, settings)
        if settings.is_leaving:
            self._move_problem = ""
            awaited = set() if settings.is_abandoned else {image.id for image in pending}
            moved = [row.id for row in view.images if row.generations and row.id not in awaited]
            if moved:
                await self._store.batch(moved, changes.release_image)
            return
        errors: list[SwarmError] = []

        async def move(image: ClusterImage) -> None:
            # After a few failures the bucket is probably down, and the round ends.
            if len(errors) > MOVES_MAX or not self._can_upload(image):
                return
            try:
                await self._copies.bucket.store(self._manager, image.id)
            except PreconditionError as error:
                log.info("image_not_moved", digest=image.id, reason=error.message)
            except SwarmError as error:
                errors.append(error)
                self._failed_at[image.id] = self._now()
                self._move_problem = errors[0].message

        # Images that keep failing must not hold up the others.
        self._failed_at = {row.id: self._failed_at.get(row.id, 0.0) for row in pending}
        pending.sort(key=lambda image: self._failed_at[image.id])
        await _for_each(pending, move, MOVES_MAX)
        if errors:
            raise errors[0]
        self._move_problem = ""

    def _can_upload(self, image: ClusterImage) -> bool:
        """Tell whether this manager has what the bucket lacks; if not, its replica fetches it."""
        view, has = self._store.view(), self._copies.directory.has
        return all(has(blob) or generation_of(view, blob.digest) > 0 for blob in image.blobs)

    # --- checking and deleting ---

    async def _check(self, settings: StorageSettings) -> None:
        view, revision = self._store.view(), settings.revision
        is_empty = settings.is_leaving and not any(image.generations for image in view.images)
        if is_empty and (settings.is_abandoned or settings.is_restored):
            await self._store.update(lambda tx: changes.forget_bucket(tx, revision))
            return
        images = {(image.id, image.created_at) for image in view.images}
        self._seen |= images
        age = self._now() - self._swept_at
        is_due = (
            is_empty
            or revision != self._swept_revision
            or age >= SWEEP_SECONDS
            or (age >= _SWEEP_SECONDS_MIN and self._seen != images)
        )
        is_resting = self._now() < self._probe_at and revision == self._probed_revision
        if not is_resting or (is_due and not self._check_problem):
            self._probed_revision, self._probe_at = revision, self._now() + PROBE_SECONDS
            try:
                is_owner = await self._is_owner(settings)
                self._is_taken = not is_owner and not settings.is_restored
                if is_due:
                    await self._sweep(settings, may_delete=is_owner)
                    self._swept_at, self._swept_revision, self._seen = self._now(), revision, images
                elif is_owner and self._has_uploads:
                    await self._abort_uploads(settings)
                if is_empty:
                    await self._finish(settings, is_owner=is_owner)
                self._check_problem = ""
            except SwarmError as error:
                self._check_problem, self._probe_at = error.message, self._now() + _RETRY_SECONDS
        await self._note(settings)

    async def _note(self, settings: StorageSettings) -> None:
        """Store the findings. Managers drop no cached blob unless the bucket `is_checked`."""
        problem = _taken(settings) if self._is_taken else self._check_problem or self._move_problem
        is_checked = self._swept_revision == settings.revision and not self._is_taken
        if (problem, is_checked) != (settings.problem, settings.is_checked):
            log.info("bucket_checked", problem=problem)
            await self._store.update(
                lambda tx: changes.note_check(tx, settings.revision, problem, is_checked=is_checked)
            )

    async def _is_owner(self, settings: StorageSettings) -> bool:
        client, bucket, key = self._copies.bucket.client, settings.bucket, owner_key(settings)
        found = await client.run(bucket, calls.ReadText(key), is_quick=True)
        if settings.is_restored:
            return False
        if found.failure:
            self._swept_at = -SWEEP_SECONDS  # More may be lost.
            await client.require(bucket, calls.WriteText(key, settings.owner))
            return True
        return found.text == settings.owner

    async def _listed(self, settings: StorageSettings) -> dict[StoredObject, int]:
        client, token, sizes = self._copies.bucket.client, "", {}
        while True:
            page = await client.require(settings.bucket, calls.ListObjects(settings.root, token))
            for key, size in page.sizes.items():
                if (stored := object_at(settings, key)) is not None:
                    sizes[stored] = size
            if not page.text or page.text == token:
                return sizes
            token = page.text

    async def _sweep(self, settings: StorageSettings, *, may_delete: bool) -> None:
        """Compare the bucket with the state: report what it lacks, and delete what nobody needs."""
        before, bucket = await self._store.read_barrier(), self._copies.bucket
        sizes = await self._listed(settings)
        absent = {
            stored: blob.size
            for image in before.images
            for blob, stored in zip(image.blobs, objects_of(image), strict=False)
            if stored.generation > 0 and sizes.get(stored) != blob.size
        }

        async def confirm(stored: StoredObject) -> None:
            if not await bucket.has(settings, stored, absent[stored]):
                log.warning("bucket_object_lost", digest=stored.digest, cause="missing")
                await bucket.report(self._manager, ObjectLost(*stored))

        await _for_each(absent, confirm, _REQUESTS_MAX)
        if not may_delete:
            return
        await self._abort_uploads(settings)
        latest = self._store.view()
        garbage = [stored for stored in sizes if changes.is_garbage(latest, stored)]
        begin = partial(changes.begin_deletion, revision=settings.revision)
        if garbage and (view := await self._store.update(begin)) is not None:
            keys = [key_of(settings, stored) for stored in changes.deletable(view, garbage)]
            delete = partial(bucket.client.run, settings.bucket)
            await _for_each(map(calls.Delete, keys), delete, _REQUESTS_MAX)
            log.info("bucket_objects_deleted", count=len(keys))

    async def _abort_uploads(self, settings: StorageSettings) -> None:
        """Abort the multipart uploads that a manager has left behind, as by its crash."""
        client = self._copies.bucket.client
        found = await client.run(settings.bucket, calls.ListUploads(settings.root))
        view, self._has_uploads = self._store.view(), bool(found.uploads)
        for key, upload_id in found.uploads:
            stored = object_at(settings, key)
            if stored is None:
                continue
            is_awaited = any(not image.is_in_bucket for image in images_with(view, stored.digest))
            if not is_awaited or active_storage(view) is None:
                await client.run(settings.bucket, calls.AbortUpload(key, upload_id))

    async def _finish(self, settings: StorageSettings, *, is_owner: bool) -> None:
        """End a move back, after the sweep that has deleted the last objects."""
        if is_owner:
            await self._copies.bucket.client.run(settings.bucket, calls.Delete(owner_key(settings)))
        await self._store.update(lambda tx: changes.forget_bucket(tx, settings.revision))
        log.info("bucket_left", location=location_of(settings))


def _taken(settings: StorageSettings) -> str:
    return (
        f"a cluster that was restored from a backup has taken over {location_of(settings)}, and "
        "deletes the objects that it does not know: run swarm registry storage set local in one of "
        "the two"
    )
