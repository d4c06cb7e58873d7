"""The rules and transactions of the pull-through cache. Pure.

A registry that responds decides who gets an image. Only while it is down does the cache decide, by
what the registry has said before.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from manager.store import Transaction, View
from manager.store.images.bucket import images_with
from manager.store.images.copies import is_available, managers_of
from manager.store.images.repositories import is_own_registry
from manager.store.volumes.replicated.rows import list_arriving_versions
from proto.access.imageaccess import ImageAccess
from proto.errors import InvalidError, NotFoundError, PreconditionError, ResourceExhaustedError
from proto.ids import NodeID
from proto.images.imagecache import (
    ALL_REGISTRIES,
    CacheChange,
    CacheRequest,
    is_cached,
    task_access,
)
from proto.images.imagestore import stored_digest
from proto.images.references import Reference, has_host, parse_reference
from proto.objects import (
    CachedImage,
    CacheSettings,
    ClusterImage,
    ImageBlob,
    TaskSpec,
    spec_version_id,
)
from proto.states import TaskState
from proto.system.storedtimes import discard_future, has_elapsed
from proto.text import printable, quoted

CACHE_ID = "cache"
EXPIRY_SECONDS_DEFAULT = 7 * 24 * 3600.0
BYTES_DEFAULT = 20 << 30
ENTRIES_MAX = 500
"""How many images the cache keeps; each takes two or more rows of the image store."""

REGISTRIES_MAX = 100
_ENTRIES_SPARE = 20
_NAMES_MAX = 100
_USE_SECONDS_MAX = 3600.0
_NEW_SECONDS = 60.0

replace = msgspec.structs.replace


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """What a registry has just said about an image.

    Attributes:
        tag: a tag that leads to it; "" for none.
        collection: that of the pull which it has admitted; "" for none.
        is_public: whether it needs no credentials; None if that was not asked.
    """

    tag: str = ""
    collection: str = ""
    is_public: bool | None = None


# --- settings ---


def cache_of(view: View) -> CacheSettings | None:
    """Return the settings; None while the cache is off."""
    return view.table(CacheSettings).get(CACHE_ID)


def takes(view: View, domain: str) -> bool:
    """Tell whether the cache takes the images of a registry."""
    settings = cache_of(view)
    is_named = settings is not None and is_cached(settings.registries, domain)
    return is_named and not is_own_registry(view, domain)


def _registry(text: str) -> str:
    if text == ALL_REGISTRIES:
        return text
    try:
        if "/" not in text and has_host(name := f"{text.lower()}/x"):
            return parse_reference(name).domain
    except InvalidError as error:
        raise _invalid_registry(text) from error
    raise _invalid_registry(text)


def _invalid_registry(text: str) -> InvalidError:
    return InvalidError(
        f"invalid registry {quoted(text)}: expected a host such as docker.io or example.com:5000"
    )


def enable(tx: Transaction, change: CacheChange) -> None:
    """Switch the cache on, or change it. Naming registries ends a cache for all others."""
    former = cache_of(tx)
    settings = former or CacheSettings(
        id=CACHE_ID, expiry_seconds=EXPIRY_SECONDS_DEFAULT, bytes_max=BYTES_DEFAULT
    )
    named = set(map(_registry, change.registries))
    if named and ALL_REGISTRIES not in named:
        named |= set(settings.registries) - {ALL_REGISTRIES}
    elif named or former is None:
        named = {ALL_REGISTRIES}
    if len(named) > REGISTRIES_MAX:
        raise InvalidError(f"the cache can name at most {REGISTRIES_MAX} registries")
    expiry = settings.expiry_seconds if change.expiry_seconds is None else change.expiry_seconds
    bytes_max = settings.bytes_max if change.max_size is None else change.max_size
    if not 1 <= expiry < math.inf:
        raise InvalidError("invalid expiry: it must be at least 1s")
    if not 0 <= bytes_max < 1 << 62:
        raise InvalidError(f"invalid size {bytes_max}: expected a number of bytes")
    registries = tuple(sorted(named)) or settings.registries
    settings = replace(settings, registries=registries, expiry_seconds=expiry, bytes_max=bytes_max)
    (tx.create if former is None else tx.update)(settings)


def disable(tx: Transaction, registries: Sequence[str] = ()) -> None:
    """Switch the cache off, for some registries or altogether; their images then expire."""
    settings, named = cache_of(tx), set(map(_registry, registries))
    if settings is None:
        return
    if named - {ALL_REGISTRIES} and ALL_REGISTRIES in settings.registries:
        raise PreconditionError(
            "the cache takes all registries: name the others with swarm registry cache enable"
        )
    if named and ALL_REGISTRIES not in named and (left := set(settings.registries) - named):
        tx.update(replace(settings, registries=tuple(sorted(left))))
    else:
        tx.delete(CacheSettings, CACHE_ID)


# --- lookups ---


def _entries_of(view: View, repository: str) -> list[CachedImage]:
    return [entry for entry in view.table(CachedImage) if entry.repository == repository]


def tag_holders(entries: Iterable[CachedImage]) -> dict[tuple[str, str], CachedImage]:
    """Return the image of each (repository, tag): the latest one that has layers, if any has.

    A tag that was only resolved must not hide the image that can run while the registry is down.
    """
    rows = [(entry, tag) for entry in entries for tag in entry.tags]
    rows.sort(key=lambda row: (row[0].has_layers, row[0].tags[row[1]], row[0].id))
    return {(entry.repository, tag): entry for entry, tag in rows}


def find_entry(view: View, reference: Reference) -> CachedImage | None:
    """Return the cached image of a reference; no rights are checked."""
    if reference.digest:
        return view.table(CachedImage).get(reference.with_digest(reference.digest).full())
    return tag_holders(_entries_of(view, reference.name)).get((reference.name, reference.tag))


def has_part(view: View, image_id: str) -> bool:
    """Tell whether a row of the store is a part of a cached image, and its blobs are not lost."""
    image = view.images.get(image_id)
    is_part = bool(view.table(CachedImage).count("image", image_id))
    return is_part and image is not None and is_available(image, managers_of(view))


def part_of(view: View, entry: CachedImage | None, key: str) -> ClusterImage | None:
    """Return a part of a cached image, unless its blobs are lost."""
    image_id = "" if entry is None else entry.parts.get(key, "")
    return view.images.get(image_id) if has_part(view, image_id) else None


def proven_blob(view: View, repository: str, digest: str) -> tuple[ClusterImage, ImageBlob] | None:
    """Return a blob that a repository need not send again: it has before, or a public one has.

    A manifest can name any digest. Another's private blob must not become part of it by that.
    """
    managers = managers_of(view)
    for image in images_with(view, digest):
        entries = view.table(CachedImage).find("image", image.id)
        is_proven = any(entry.is_public or entry.repository == repository for entry in entries)
        if is_proven and is_available(image, managers):
            return image, next(blob for blob in image.blobs if blob.digest == digest)
    return None


# --- rights ---


def may_use(entry: CachedImage, access: ImageAccess, *, is_pull: bool = True) -> bool:
    """Tell whether a caller gets an image without its registry.

    Only for a pull has the caller's right to `access.collection` been checked.
    """
    return (
        entry.is_public
        or access.reaches_all
        or any(map(access.reaches, entry.collections))
        or (is_pull and access.collection in entry.collections)
    )


def fallback(view: View, reference: Reference, request: CacheRequest) -> CachedImage | None:
    """Return the image that a request gets while its registry is down.

    A tag whose layers were never fetched leads nowhere: a service pinned to it could not start.
    """
    entry = find_entry(view, reference)
    if entry is None or not (reference.digest or entry.has_layers):
        return None
    return entry if may_use(entry, request.access, is_pull=bool(request.platform)) else None


def outside_reference(template: TaskSpec) -> Reference | None:
    """Return the image of a template, unless it is in the cluster's store or is an ID."""
    try:
        reference = parse_reference(template.container.image).tagged()
    except InvalidError:
        return None
    is_id = reference.familiar_name == "sha256"
    return None if is_id or stored_digest(template.container) else reference


def _pulls_of(view: View, node_id: NodeID) -> Iterator[tuple[Reference, ImageAccess]]:
    """Yield the images that a node's tasks may pull, with their rights."""
    versions = {
        spec_version_id(task.service_id, task.spec_version)
        for task in view.tasks.find("node_id", node_id)
        if task.desired_state <= TaskState.COMPLETE and task.status.state <= TaskState.RUNNING
    }
    versions.update(list_arriving_versions(view, node_id))
    for row in filter(None, map(view.spec_versions.get, sorted(versions))):
        if (reference := outside_reference(row.spec.task)) is not None:
            yield reference, task_access(row.spec.task.ownership)


def may_request(view: View, node_id: NodeID, request: CacheRequest) -> bool:
    """Tell whether a worker has a task with the image and the rights of its request."""
    return (parse_reference(request.reference).tagged(), request.access) in _pulls_of(view, node_id)


def may_read_cached(view: View, node_id: NodeID, image_id: str, digest: str) -> bool:
    """Tell whether a blob belongs to a cached image that a task of a worker may use."""
    image = view.images.get(image_id)
    if image is None or all(blob.digest != digest for blob in image.blobs):
        return False
    return any(
        reference.name == entry.repository
        and (reference.digest == entry.digest if reference.digest else reference.tag in entry.tags)
        and may_use(entry, access)
        for entry in view.table(CachedImage).find("image", image_id)
        for reference, access in _pulls_of(view, node_id)
    )


# --- records ---


def admitted(view: View, entry: CachedImage, admission: Admission, now: float) -> CachedImage:
    """Return an image after a use; it is equal to `entry` if nothing needs to be written."""
    tags, collections, tag = dict(entry.tags), entry.collections, admission.tag
    if tag:
        others = (row for row in _entries_of(view, entry.repository) if row.id != entry.id)
        latest = max((row.tags[tag] for row in others if tag in row.tags), default=0.0)
        if tags.get(tag, 0.0) <= latest:
            tags[tag] = max(now, math.nextafter(latest, math.inf))
        tags = dict(sorted(tags.items(), key=lambda item: item[1])[-_NAMES_MAX:])
    if admission.collection and admission.collection not in collections:
        collections = (*collections, admission.collection)[-_NAMES_MAX:]
    return replace(
        entry,
        tags=tags,
        collections=collections,
        is_public=entry.is_public if admission.is_public is None else admission.is_public,
        used_at=now if is_use_due(view, entry, now) else entry.used_at,
    )


def is_use_due(view: View, entry: CachedImage, now: float) -> bool:
    """Tell whether a use is worth a write, since the recorded one is old."""
    settings = cache_of(view)
    seconds = min(_USE_SECONDS_MAX, settings.expiry_seconds / 4) if settings else 0.0
    return has_elapsed(entry.used_at, seconds, now)


def record(
    tx: Transaction, name: Reference, admission: Admission, part: tuple[str, str] | None = None
) -> None:
    """Note a use of the image with a digest, and perhaps add a part of it.

    Raises:
        PreconditionError: the cache no longer takes the registry.
        ResourceExhaustedError: it is full.
    """
    table = tx.table(CachedImage)
    former = table.get(name.full())
    if not takes(tx, name.domain):
        raise PreconditionError(f"the cache does not take images of {name.domain}")
    if former is None and part is None:
        return
    if former is None and len(table) >= ENTRIES_MAX:
        raise ResourceExhaustedError(f"the cache has {ENTRIES_MAX} images, which is the limit")
    entry = admitted(tx, former or CachedImage(id=name.full()), admission, tx.now)
    if part is not None:
        entry = replace(entry, parts={**entry.parts, part[0]: part[1]}, used_at=tx.now)
    (tx.create if former is None else tx.update)(entry)


def remove_entry(tx: Transaction, entry_id: str) -> None:
    """Remove an image from the cache; its blobs go as any unused ones do."""
    if entry_id in tx.table(CachedImage):
        tx.delete(CachedImage, entry_id)


def remove_named(tx: Transaction, text: str) -> bool:
    """Remove the images with a tag or digest, or all of a repository; return whether more are left.

    Raises:
        NotFoundError: there is none.
    """
    reference = parse_reference(text)
    found = [
        entry.id
        for entry in _entries_of(tx, reference.name)
        if reference.digest in {"", entry.digest}
        and (reference.digest or not reference.tag or reference.tag in entry.tags)
    ]
    if not found:
        raise NotFoundError("image", text, f"No such image in the cache: {printable(text, 300)}")
    for entry_id in found[:_NAMES_MAX]:
        remove_entry(tx, entry_id)
    return len(found) > _NAMES_MAX


def note_use(tx: Transaction, entry_id: str) -> None:
    """Note that a service uses an image, so that its expiry counts from the end of that."""
    if (entry := tx.table(CachedImage).get(entry_id)) is not None:
        tx.update(replace(entry, used_at=tx.now))


# --- expiry ---


def users_of(view: View) -> dict[str, set[str]]:
    """Return the names of the services that run each cached image, or would after a rollback."""
    holders = tag_holders(view.table(CachedImage))
    found: dict[str, set[str]] = {}
    for service in view.services:
        for spec in filter(None, (service.spec, service.previous_spec)):
            reference = outside_reference(spec.task)
            if reference is not None and reference.digest:
                entry = find_entry(view, reference)
            else:
                entry = None if reference is None else holders.get((reference.name, reference.tag))
            if entry is not None:
                found.setdefault(entry.id, set()).add(service.spec.name)
    return found


def blobs_of(view: View, entry: CachedImage) -> set[ImageBlob]:
    """Return the blobs of all parts of an image."""
    return {blob for row in map(view.images.get, entry.images) if row for blob in row.blobs}


def expired(
    view: View, used: Iterable[str], now: float, is_here: Callable[[ClusterImage], bool]
) -> list[str]:
    """Return the images to remove: old, lost and surplus ones, and those of other registries.

    Args:
        view: the state.
        used: the images that services use; the limits do not apply to them.
        now: seconds since the epoch.
        is_here: tells whether the leader's disk has a part, which it may not have reported yet.
    """
    settings, entries = cache_of(view), view.table(CachedImage)
    if settings is None:
        return sorted(entry.id for entry in entries)
    managers, in_use = managers_of(view), set(used)
    found, kept_blobs, kept_bytes, kept = [], set[ImageBlob](), 0, 0
    for entry in sorted(
        entries, key=lambda row: (row.id not in in_use, -discard_future(row.used_at, now), row.id)
    ):
        rows = filter(None, map(view.images.get, entry.images))
        is_lost = not any(is_available(row, managers) or is_here(row) for row in rows)
        new = blobs_of(view, entry) - kept_blobs
        size, idle = sum(blob.size for blob in new), now - entry.used_at
        is_surplus = kept >= ENTRIES_MAX - _ENTRIES_SPARE or kept_bytes + size > settings.bytes_max
        is_old = idle >= settings.expiry_seconds or (is_surplus and idle >= _NEW_SECONDS)
        is_taken = is_cached(settings.registries, entry.id.partition("/")[0])
        if not is_taken or (entry.id not in in_use and (is_old or is_lost)):
            found.append(entry.id)
        else:
            kept_blobs |= new
            kept_bytes, kept = kept_bytes + size, kept + 1
    return found
