"""Which objects the bucket of the image store has, by the replicated state. Pure.

The key of a blob is `ROOT/sha256/HEX.GENERATION`. See `manager/controllers/storage/DESIGN.md`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from manager.store.images.copies import is_durable, managers_of
from manager.store.tables import View
from proto.images.references import hex_of
from proto.objects import ClusterImage, StorageSettings

STORAGE_ID = "storage"
_BLOB_KEY = re.compile(r"sha256/([0-9a-f]{64})\.([1-9][0-9]{0,17})")


class StoredObject(NamedTuple):
    """One upload of a blob."""

    digest: str
    generation: int


class Progress(NamedTuple):
    """How many images, and how many bytes of distinct blobs, are where they belong."""

    images: int
    images_done: int
    size_bytes: int
    bytes_done: int


def storage_of(view: View) -> StorageSettings | None:
    """Return the settings of the bucket, also during a move back; None without a bucket."""
    return view.table(StorageSettings).get(STORAGE_ID)


def active_storage(view: View) -> StorageSettings | None:
    """Return the settings of the bucket if new blobs go there."""
    settings = storage_of(view)
    return None if settings is None or settings.is_leaving else settings


def location_of(settings: StorageSettings) -> str:
    """Return the place of this cluster's objects, for messages."""
    return f"s3://{settings.bucket.name}/{settings.root}"


def key_of(settings: StorageSettings, stored: StoredObject) -> str:
    """Return the key of an object."""
    return f"{settings.root}sha256/{hex_of(stored.digest)}.{stored.generation}"


def object_at(settings: StorageSettings, key: str) -> StoredObject | None:
    """Return the blob at a key; None for a key that this cluster would not write."""
    match = _BLOB_KEY.fullmatch(key, len(settings.root)) if key.startswith(settings.root) else None
    return None if match is None else StoredObject(f"sha256:{match[1]}", int(match[2]))


def images_with(view: View, digest: str) -> Iterator[ClusterImage]:
    """Yield the images that have a blob."""
    if (image := view.images.get(digest)) is not None:
        yield image
    yield from view.images.find("blob", digest)


def objects_of(image: ClusterImage) -> Iterator[StoredObject]:
    """Yield the objects that were recorded for an image; a lost one has a negative generation."""
    for blob, generation in zip(image.blobs, image.generations, strict=False):
        yield StoredObject(blob.digest, generation)


def generation_of(view: View, digest: str) -> int:
    """Return the generation of a blob's object; it is negative if that is lost, and 0 without."""
    lost = 0
    for image in images_with(view, digest):
        for stored in objects_of(image):
            if stored.digest == digest and stored.generation > 0:
                return stored.generation
            if stored.digest == digest:
                lost = min(lost, stored.generation)
    return lost


def pending_images(view: View, settings: StorageSettings) -> list[ClusterImage]:
    """Return the images that a move has yet to bring to the bucket, or to the managers."""
    if settings.is_leaving:
        managers = managers_of(view)
        return [
            image
            for image in view.images
            if image.generations and not is_durable(image, managers, counts_bucket=False)
        ]
    return [image for image in view.images if not image.is_in_bucket and not image.leased_until]


def progress_of(view: View, settings: StorageSettings) -> Progress:
    """Measure a move."""
    pending = {image.id for image in pending_images(view, settings)}
    blobs = {blob for image in view.images for blob in image.blobs}
    done = {blob for image in view.images if image.id not in pending for blob in image.blobs}
    return Progress(
        images=len(view.images),
        images_done=len(view.images) - len(pending),
        size_bytes=sum(blob.size for blob in blobs),
        bytes_done=sum(blob.size for blob in done),
    )
