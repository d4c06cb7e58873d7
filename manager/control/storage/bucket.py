"""The transactions on the bucket's settings, and on the record of what it holds. Pure.

An object is deleted only if no image has its blob in a transaction that also raises the generation.
Whoever uploads that blob later uses a higher generation, so no deletion can hit the new object.
"""

from __future__ import annotations

import random
from collections.abc import Iterable

import msgspec

from manager.store import Transaction, View
from manager.store.images.bucket import (
    STORAGE_ID,
    StoredObject,
    active_storage,
    images_with,
    objects_of,
    storage_of,
)
from manager.store.images.copies import is_durable, managers_of
from proto.errors import ConflictError, InvalidError, PreconditionError
from proto.images.bucket import (
    CACHE_BYTES_DEFAULT,
    REGION_DEFAULT,
    BucketChange,
    ImageStored,
    ObjectLost,
    check_bucket,
    checked_endpoint,
    checked_prefix,
)
from proto.objects import StorageSettings

replace = msgspec.structs.replace


def wanted_settings(
    former: StorageSettings | None, change: BucketChange, rng: random.Random
) -> StorageSettings:
    """Return the settings after a change.

    Raises:
        InvalidError: they are incomplete or malformed.
    """
    settings = former or StorageSettings(
        id=STORAGE_ID, folder=f"swarm-{rng.getrandbits(64):016x}", cache_bytes=CACHE_BYTES_DEFAULT
    )
    given = {
        "endpoint": change.endpoint and checked_endpoint(change.endpoint),
        "name": change.bucket,
        "region": change.region,
        "access_key": change.access_key and change.access_key.strip(),
        "secret_key": change.secret_key and change.secret_key.strip(),
        "is_virtual_hosted": change.virtual_hosted,
        "ca_pem": change.certificate_authority,
    }
    bucket = replace(settings.bucket, **{k: v for k, v in given.items() if v is not None})
    bucket = replace(bucket, region=bucket.region or REGION_DEFAULT)
    check_bucket(bucket)
    cache_bytes = settings.cache_bytes if change.cache_size is None else change.cache_size
    if not 0 <= cache_bytes < 1 << 62:
        raise InvalidError(f"invalid cache size {cache_bytes}: expected a number of bytes")
    is_new_owner = former is None or former.is_restored
    return replace(
        settings,
        bucket=bucket,
        prefix=settings.prefix if change.prefix is None else checked_prefix(change.prefix),
        cache_bytes=cache_bytes,
        owner=f"{rng.getrandbits(128):032x}" if is_new_owner else settings.owner,
    )


def is_relocation(former: StorageSettings, wanted: StorageSettings) -> bool:
    """Tell whether new settings look for the objects at another address."""
    old, new = former.bucket, wanted.bucket
    return (old.endpoint, old.name, former.prefix) != (new.endpoint, new.name, wanted.prefix)


def use_bucket(tx: Transaction, wanted: StorageSettings) -> None:
    """Store the result of `wanted_settings`; a move back to the disks ends."""
    present = storage_of(tx)
    if wanted.revision != (0 if present is None else present.revision):
        raise ConflictError("the storage settings have changed meanwhile: run the command again")
    settings = present or wanted
    generation = _next_generation(tx, settings)
    is_entering = present is None or present.is_leaving or is_relocation(present, wanted)
    settings = replace(
        settings,
        bucket=wanted.bucket,
        prefix=wanted.prefix,
        cache_bytes=wanted.cache_bytes,
        owner=wanted.owner,
        revision=tx.version,
        generation=generation,
        first_generation=generation if is_entering else settings.first_generation,
        is_leaving=False,
        is_abandoned=False,
        is_restored=False,
        is_checked=False,
        problem="",
    )
    (tx.create if present is None else tx.update)(settings)


def leave_bucket(tx: Transaction, *, is_forced: bool) -> None:
    """Begin the move back to the managers' disks."""
    if (settings := storage_of(tx)) is not None:
        is_abandoned = is_forced or settings.is_abandoned
        tx.update(
            replace(settings, is_leaving=True, is_abandoned=is_abandoned, revision=tx.version)
        )


def mark_restored(tx: Transaction) -> None:
    """Keep a restored cluster from deleting objects, and from trusting that they exist."""
    if (settings := storage_of(tx)) is not None:
        generation = _next_generation(tx, settings)
        tx.update(replace(settings, is_restored=True, is_checked=False, generation=generation))


def _next_generation(tx: Transaction, settings: StorageSettings) -> int:
    """Go by the time, so that a restored state does not repeat the generations after its backup."""
    return max(settings.generation + 1, int(tx.now * 1000))


def record_stored(tx: Transaction, report: ImageStored) -> None:
    """Note that the bucket has an image. Its copies on the managers are then only a cache.

    Raises:
        PreconditionError: the objects may have been deleted since the upload began.
    """
    image, settings = tx.images.get(report.digest), active_storage(tx)
    if settings is None or report.began_in < settings.first_generation:
        raise PreconditionError("the storage settings have changed during the upload")
    if image is None or image.created_at != report.created_at:
        raise PreconditionError("the image was deleted during its upload")
    if len(report.generations) != len(image.blobs) or min(report.generations) <= 0:
        raise InvalidError("each blob of an image needs a generation")
    if not image.is_in_bucket:
        tx.update(replace(image, generations=report.generations, holders=(), problems={}))


def record_lost(tx: Transaction, image_id: str, report: ObjectLost) -> None:
    """Note that an image lacks an object, so that managers look for an intact copy of the blob."""
    image, settings = tx.images.get(image_id), storage_of(tx)
    lost = StoredObject(report.digest, report.generation)
    if image is None or settings is None or lost not in objects_of(image):
        return
    generations = tuple(
        -abs(stored.generation) if stored == lost else stored.generation
        for stored in objects_of(image)
    )
    tx.update(replace(image, generations=generations))
    if report.generation >= settings.generation:  # The damaged object must not pass for an upload.
        tx.update(replace(settings, generation=_next_generation(tx, settings)))


def is_garbage(view: View, stored: StoredObject) -> bool:
    """Tell whether no image needs an object, or can come to need it."""
    if active_storage(view) is None:
        return not any(image.generations for image in images_with(view, stored.digest))
    return not any(True for _ in images_with(view, stored.digest))


def begin_deletion(tx: Transaction, revision: int) -> View | None:
    """Raise the generation; return the state by which `deletable` decides, or None if none does."""
    settings = storage_of(tx)
    if settings is None or settings.revision != revision or settings.is_restored:
        return None
    tx.update(replace(settings, generation=_next_generation(tx, settings)))
    return tx.to_view()


def deletable(view: View, objects: Iterable[StoredObject]) -> list[StoredObject]:
    """Return the objects that may be deleted at any later time; see `begin_deletion`."""
    settings = storage_of(view)
    assert settings is not None
    return [o for o in objects if o.generation < settings.generation and is_garbage(view, o)]


def release_image(tx: Transaction, image_id: str) -> None:
    """During a move back, forget the objects of an image that a majority of the managers has."""
    image, settings = tx.images.get(image_id), storage_of(tx)
    if image is None or settings is None or not settings.is_leaving:
        return
    if settings.is_abandoned or is_durable(image, managers_of(tx), counts_bucket=False):
        tx.update(replace(image, generations=()))


def forget_bucket(tx: Transaction, revision: int) -> None:
    """End a move back, which removes the credentials from the state."""
    settings = storage_of(tx)
    is_current = settings is not None and settings.is_leaving and settings.revision == revision
    if is_current and not any(image.generations for image in tx.images):
        tx.delete(StorageSettings, STORAGE_ID)


def note_check(tx: Transaction, revision: int, problem: str, *, is_checked: bool) -> None:
    """Store what the leader has found out about the bucket."""
    settings = storage_of(tx)
    if settings is not None and settings.revision == revision:
        tx.update(replace(settings, problem=problem, is_checked=is_checked))
