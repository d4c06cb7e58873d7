"""Uploads the blobs of images to the bucket, and downloads them; any manager does."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

import msgspec
import structlog

from manager.control.storage.bucket import is_relocation, record_lost, record_stored
from manager.controllers.images.peers import Peers
from manager.controllers.s3 import calls
from manager.controllers.s3.client import S3Client, bucket_error
from manager.store import Store, View
from manager.store.images.bucket import (
    StoredObject,
    active_storage,
    generation_of,
    images_with,
    key_of,
    location_of,
    storage_of,
)
from proto.errors import InvalidError, PreconditionError, SwarmError, UnavailableError
from proto.images.bucket import BucketReport, ImageStored, ObjectLost
from proto.objects import ClusterImage, ImageBlob, StorageSettings
from worker.images.blobs.directory import BlobDirectory
from worker.images.blobs.exchange import all_of
from worker.images.blobs.verify import in_blob_thread

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOST_RETRY_SECONDS = 60.0
"""How often a manager tries an object that was lost, in case it has been put back."""


class LocalBlobs(Protocol):
    """The blobs on this manager's disk."""

    directory: BlobDirectory

    async def verify(self, digest: str) -> bool:
        """Tell whether the disk has a blob, and it is intact."""

    async def ensure(self, manager: Manager, image: ClusterImage, blob: ImageBlob) -> None:
        """Bring a blob to the disk."""


def owner_key(settings: StorageSettings) -> str:
    """Return the key of the object that names the cluster which may delete in a folder."""
    return f"{settings.root}owner"


async def apply_report(store: Store, report: BucketReport) -> None:
    """Store what a manager has found; only the leader can."""
    if isinstance(report, ImageStored):
        await store.update(lambda tx: record_stored(tx, report))
        return
    images = [image.id for image in images_with(await store.newest(), report.digest)]
    await store.batch(images, lambda tx, image_id: record_lost(tx, image_id, report))


class BucketBlobs:
    """The bucket, as this manager uses it.

    Attributes:
        client: runs the requests.
    """

    def __init__(self, copies: LocalBlobs, peers: Peers) -> None:
        """Use the manager's disk, and its way to the leader."""
        self.client = S3Client()
        self._copies = copies
        self._peers = peers
        self._uploading: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._lost_at: dict[StoredObject, float] = {}

    async def report(self, manager: Manager, report: BucketReport) -> None:
        """Have the leader store a finding."""

        async def apply() -> int:
            await apply_report(manager.store, report)
            return 0

        await self._peers.ask_leader(manager, "/bucket", msgspec.msgpack.encode(report), apply)

    async def claim(self, view: View, wanted: StorageSettings) -> None:
        """Try each permission that the store needs, and mark the folder as this cluster's.

        Raises:
            InvalidError: the bucket cannot be used.
            PreconditionError: it is another one than before, and lacks this cluster's objects.
        """
        bucket, former, key = wanted.bucket, storage_of(view), f"{wanted.root}probe"
        run, require = self.client.run, self.client.require
        try:
            # Some servers create a missing bucket at the first write.
            await require(bucket, calls.ListObjects(key), is_quick=True)
            owner = await run(bucket, calls.ReadText(owner_key(wanted)), is_quick=True)
            has_objects = any(image.generations for image in view.images)
            if former and has_objects and is_relocation(former, wanted) and owner.failure:
                raise PreconditionError(
                    f"the images are in {location_of(former)}, and {location_of(wanted)} is no "
                    "copy of that: copy the folder there, or first run swarm registry storage set "
                    "local"
                )
            await require(bucket, calls.ListUploads(key), is_quick=True)
            await require(bucket, calls.WriteText(key, wanted.owner), is_quick=True)
            found = await require(bucket, calls.ReadText(key), is_quick=True)
            await require(bucket, calls.Delete(key), is_quick=True)
            if found.text != wanted.owner:
                raise bucket_error(bucket, "it does not return what was written")
            await require(bucket, calls.WriteText(owner_key(wanted), wanted.owner), is_quick=True)
        except UnavailableError as error:
            raise InvalidError(f"{error.message}; nothing was changed") from error

    async def download(self, manager: Manager, blob: ImageBlob, file: Path) -> None:
        """Write a verified blob to a file. A missing or damaged object is reported to the leader.

        Raises:
            UnavailableError: the bucket has not sent it.
        """
        view, now = manager.store.view(), asyncio.get_running_loop().time()
        settings, generation = storage_of(view), generation_of(view, blob.digest)
        if settings is None or not generation:
            raise UnavailableError(f"no bucket has the blob {blob.digest}")
        stored = StoredObject(blob.digest, abs(generation))
        self._lost_at = {o: at for o, at in self._lost_at.items() if now - at < LOST_RETRY_SECONDS}
        key = key_of(settings, stored)
        if generation > 0 or stored not in self._lost_at:
            await in_blob_thread(lambda _: file.write_bytes(b""), file.parent)
            result = await self.client.run(settings.bucket, calls.Download(key, str(file), blob))
            if not result.failure:
                return
            self._lost_at[stored] = now
            if generation > 0:
                await self._report_lost(manager, stored, result.failure)
        raise bucket_error(settings.bucket, f"the object {key} is missing or damaged")

    async def _report_lost(self, manager: Manager, stored: StoredObject, cause: str) -> None:
        log.warning("bucket_object_lost", digest=stored.digest, cause=cause)
        try:
            await self.report(manager, ObjectLost(*stored))
        except SwarmError as error:
            log.warning("lost_object_not_reported", digest=stored.digest, error=error.message)

    async def store(self, manager: Manager, image_id: str) -> None:
        """Upload the blobs of an image that the bucket lacks, and have the leader record that.

        Raises:
            UnavailableError: the bucket has failed, or no node has one of the blobs.
            PreconditionError: the image is gone, or the settings have changed.
        """
        # The row and the generation must be from one state; see `manager.control.storage.bucket`.
        view = manager.store.view()
        image, settings = view.images.get(image_id), active_storage(view)
        if image is None or settings is None:
            raise PreconditionError("the image or the bucket is no longer in use")
        generations: dict[str, int] = {}

        async def upload(blob: ImageBlob) -> None:
            async with self._uploading.setdefault(blob.digest, asyncio.Lock()):
                generations[blob.digest] = await self._upload(manager, view, settings, image, blob)

        with self._copies.directory.lease(blob.digest for blob in image.blobs):
            await all_of(map(upload, dict.fromkeys(image.blobs)))
        found = tuple(generations[blob.digest] for blob in image.blobs)
        await self.report(
            manager, ImageStored(image.id, image.created_at, settings.generation, found)
        )

    async def _upload(
        self,
        manager: Manager,
        view: View,
        settings: StorageSettings,
        image: ClusterImage,
        blob: ImageBlob,
    ) -> int:
        """Return the generation of an object with a blob; upload one if there is none."""
        known = StoredObject(blob.digest, generation_of(view, blob.digest))
        if known.generation > 0:
            if await self.has(settings, known, blob.size):
                return known.generation
            await self._report_lost(manager, known, "missing")
        new = StoredObject(blob.digest, settings.generation)
        if new == known or not await self.has(settings, new, blob.size):
            if not await self._copies.verify(blob.digest):
                await self._copies.ensure(manager, image, blob)
            async with self._copies.directory.plain_file(blob) as path:
                upload = calls.Upload(key_of(settings, new), str(path))
                await self.client.require(settings.bucket, upload)
        return new.generation

    async def has(self, settings: StorageSettings, stored: StoredObject, size: int) -> bool:
        """Ask the bucket whether it has an object of a size."""
        key = key_of(settings, stored)
        return (await self.client.run(settings.bucket, calls.Size(key))).sizes.get(key) == size
