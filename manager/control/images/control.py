"""The operations on the names and images of the cluster's store. Only the leader writes."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from typing import assert_never

import msgspec

from manager.access.caller import caller_of, rights_in
from manager.control.admission import note_use
from manager.control.images import references, retention
from manager.control.images.access import collections_of
from manager.control.images.usage import garbage, is_used, unused_since
from manager.control.registry import contents
from manager.control.registry.deletion import check_unpublish, delete_tag
from manager.control.registry.deliveries import update_followers
from manager.store import Store, Transaction, View
from manager.store.images import limits
from manager.store.images.copies import REPORTED_MAX, copies_of, is_durable, managers_of
from manager.store.images.history import find_by_digest, forget_image
from manager.store.images.repositories import members, with_collection
from proto.access.collections import ROOT
from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    PreconditionError,
)
from proto.ids import NodeID
from proto.images.imagestore import (
    CopyReport,
    MoveName,
    RemovalCandidate,
    SetName,
    StoreChange,
    Upload,
)
from proto.images.references import is_digest
from proto.images.registry import RecordBlob, RecordManifest
from proto.images.scanchanges import ScanChange
from proto.images.storenames import store_name
from proto.objects import ClusterImage, ImageTag, RetentionRule
from proto.text import printable

IMAGES_MAX, NAMES_MAX = limits.IMAGES_MAX, limits.NAMES_MAX

LEASE_SECONDS = 30.0
"""How long an upload keeps an image that has no name yet, unless it renews the lease."""

replace = msgspec.structs.replace


class ImageControl:
    """The operations on the cluster's image store."""

    def __init__(self, store: Store) -> None:
        """Change names and images in `store`."""
        self._store = store
        self._unused_since: dict[str, float] = {}
        self._revisions: references.RevisionCache = {}

    async def apply(self, manager_id: NodeID, change: StoreChange) -> int:
        """Store what a manager asks for; for `SetName`, return the number of copies.

        Each change may be repeated.

        Raises:
            NotFoundError: the image to be named is not in the store.
            ConflictError: the name is taken.
            PreconditionError: too few managers have it.
            ResourceExhaustedError: the store has too many images or names.
        """

        def write(tx: Transaction) -> int:
            managers = managers_of(tx)
            if manager_id not in managers:
                raise DeniedError(f"node {manager_id} is not a manager of this cluster")
            match change:
                case Upload(image=image):
                    _upload(tx, manager_id, image)
                case SetName():
                    return _set_name(tx, change, managers)
                case MoveName():
                    _move_name(tx, change)
                case CopyReport():
                    _record_copies(tx, manager_id, change)
                case RecordBlob():
                    contents.record_blob(tx, manager_id, change)
                case RecordManifest(destination=to, digest=digest, tag=tag):
                    contents.record_manifest(tx, to, _durable(tx, digest, managers), tag)
                case ScanChange():
                    from manager.scanning.state import apply_change  # noqa: PLC0415 -- when scanning

                    apply_change(tx, change)
                case _:
                    assert_never(change)
            return 0

        return await self._store.update(write)

    async def remove_name(self, text: str) -> ImageTag:
        """Remove a name. The image stays as long as services or kept revisions use it.

        Raises:
            NotFoundError: the store has no such name.
        """

        def write(tx: Transaction) -> ImageTag:
            tag, caller = tx.image_tags.get(store_name(text)), caller_of(tx)
            if tag is None or (caller is not None and not caller.knows(tx, tag)):
                raise no_such_name(text)
            check_unpublish(tx, rights_in(tx), tag)
            delete_tag(tx, tag, rights_in(tx).name)
            return tag

        return await self._store.update(write)

    async def forget(self, text: str) -> None:
        """Forget a missing image that only rollbacks need, by its digest.

        Raises:
            NotFoundError: the store has no such image.
            ConflictError: it is not missing, or still in use.
        """

        def write(tx: Transaction) -> None:
            image = find_by_digest(tx, text)
            if image is None:
                raise no_such_name(text)
            rights_in(tx).require("image.unpublish", ROOT, "the cluster's image store")
            forget_image(tx, image)

        await self._store.update(write)

    async def find_unneeded(self, candidates: Sequence[RemovalCandidate]) -> list[int]:
        """Return the positions of the images that a node may remove. Any manager can.

        Raises:
            UnavailableError: no majority has confirmed that this manager's state is current.
        """
        view = await self._store.read_barrier()
        named = await self._find_references(view)
        return [i for i, one in enumerate(candidates) if not references.is_needed(view, named, one)]

    async def _find_references(self, view: View) -> references.References:
        named, self._revisions = await asyncio.to_thread(
            references.find_references, view, self._revisions
        )
        return named

    async def prune_names(self, patterns: Sequence[str], until: float | None) -> list[str]:
        """Remove the unused names outside repositories that the caller may remove; return them.

        Args:
            patterns: a name must match one of them, if there are any.
            until: a name must have been set before this time, in seconds since the epoch.
        """
        view = await self._store.read_barrier()
        return await self._expire(view, retention.select_pruned(view, patterns, until))

    async def set_retention(self, rules: Sequence[RetentionRule]) -> None:
        """Replace the retention rules of the names outside repositories."""
        retention.check_rules(rules)

        def write(tx: Transaction) -> None:
            tx.update(replace(tx.require_cluster(), image_retention=tuple(rules)))

        await self._store.update(write)

    async def apply_retention(self, now: float) -> list[str]:
        """Remove the names that the rules do not keep, and return them; the leader calls this."""
        view = self._store.view()
        if old := retention.select_forgotten(view, now):
            await self._store.batch(old, retention.forget_expired)
        if view.cluster is None or not view.cluster.image_retention:
            return []
        return await self._expire(view, await asyncio.to_thread(retention.select_due, view, now))

    async def _expire(self, view: View, tags: Sequence[ImageTag]) -> list[str]:
        named = await self._find_references(view) if tags else references.References()
        unused = [tag for tag in tags if not references.is_tag_used(view, named, tag)]
        removed: list[str] = []
        for start in range(0, len(unused), retention.REMOVALS_MAX):
            some = unused[start : start + retention.REMOVALS_MAX]
            removed += await self._store.update(partial(retention.expire_names, tags=some))
        return removed

    async def collect(self, now: float) -> list[str]:
        """Delete unused images, and forget the copies of former managers; return what is deleted.

        The leader calls this every few seconds. Managers then delete the blobs.
        """
        view = self._store.view()
        self._unused_since = unused_since(view, self._unused_since, now)
        deleted: list[str] = []

        def delete(tx: Transaction, digest: str) -> None:
            image = tx.images.get(digest)
            if image is not None and not is_used(tx, image, tx.now):
                tx.delete(ClusterImage, digest)
                deleted.append(digest)

        def tidy(tx: Transaction, digest: str) -> None:
            if (image := tx.images.get(digest)) is not None:
                tx.update(_tidied(image, managers_of(tx), now))

        if unused := garbage(self._unused_since, now):
            await self._store.batch(unused, delete)
        managers = managers_of(view)
        stale = [row.id for row in view.images if _tidied(row, managers, now) != row]
        if stale:
            await self._store.batch(stale, tidy)
        return deleted


def no_such_name(text: str) -> NotFoundError:
    """Return the error for a name that the store does not have."""
    shown = printable(text, 300)
    return NotFoundError("image", text, f"No such image in the cluster's store: {shown}")


def _upload(tx: Transaction, manager_id: NodeID, new: ClusterImage) -> None:
    digests = [blob.digest for blob in new.blobs]
    if digests[:1] != [new.id] or not all(map(is_digest, digests)):
        raise InvalidError("an image needs SHA-256 digests, and its manifest as the first blob")
    image = tx.images.get(new.id)
    until = tx.now + LEASE_SECONDS
    if image is not None:
        holders = tuple(sorted({*image.holders, manager_id}))
        tx.update(replace(image, holders=holders, problems={}, leased_until=until))
    else:
        limits.check_room_for_image(tx)
        tx.create(replace(new, holders=(manager_id,), problems={}, leased_until=until))


def _durable(view: View, digest: str, managers: Collection[NodeID]) -> ClusterImage:
    image = view.images.get(digest)
    if image is None:
        raise NotFoundError("image", digest)
    if not is_durable(image, managers):
        copies = copies_of(image, managers)
        raise PreconditionError(f"only {copies} of {len(managers)} managers have the image")
    return image


def _set_name(tx: Transaction, change: SetName, managers: Collection[NodeID]) -> int:
    name, digest, access = change.name, change.digest, change.access
    if not name or store_name(name) != name:
        raise InvalidError(f"{printable(name, 300)} is not a name for the cluster's image store")
    image, tag = _durable(tx, digest, managers), tx.image_tags.get(name)
    copies = copies_of(image, managers)
    if (repository := tx.repositories.get(name.rpartition(":")[0])) is not None:
        contents.publish_into(tx, repository, access, image, name)
        return copies
    note_use(tx, access.collection)
    collection, is_same = access.collection, tag is not None and tag.digest == digest
    image = with_collection(image, collection)
    if tag is not None and is_same and tag.collection == collection:
        if access.is_admin and tag.is_set_by_user:
            tx.update(replace(tag, is_set_by_user=False))
        tx.update(replace(image, leased_until=0.0))
        return copies
    new = ImageTag(id=name) if tag is None else tag
    new = replace(new, digest=digest, collection=collection, is_set_by_user=not access.is_admin)
    if tag is not None:
        access.check_overwrite(name, tag.collection)
        tx.update(new)
    else:
        limits.check_room_for_name(tx)
        tx.create(new)
    tx.update(replace(image, name=name, leased_until=0.0))
    update_followers(tx, new.repository, new.tag, digest)
    return copies


def _move_name(tx: Transaction, change: MoveName) -> None:
    tag = tx.image_tags.get(change.name)
    image = None if tag is None else tx.images.get(tag.digest)
    if tag is None or image is None:
        raise no_such_name(change.name)
    if tag.repository in tx.repositories:
        raise PreconditionError(
            f"{tag.id} is in a repository: move that with swarm repo update --collection"
        )
    note_use(tx, change.collection)
    tx.update(replace(tag, collection=change.collection, is_set_by_user=False))
    for member in list(members(tx, image)):
        paths = set(collections_of(member))
        # An index takes along only the images that it has given access to.
        if member is image or tag.collection in paths:
            if not _is_named_in(tx, member, tag.collection):
                paths.discard(tag.collection)
            tx.update(_in_collections(member, {*paths, change.collection}))


def _is_named_in(view: View, image: ClusterImage, collection: str) -> bool:
    """Tell whether a collection has a name for an image, or for an index that lists it."""
    digests = (image.id, *view.images.find_ids("image", image.id))
    tags = (tag for digest in digests for tag in view.image_tags.find("image", digest))
    return any(tag.collection == collection for tag in tags)


def _in_collections(image: ClusterImage, paths: set[str]) -> ClusterImage:
    return replace(image, collections=() if paths == {ROOT} else tuple(sorted(paths)))


def _record_copies(tx: Transaction, manager_id: NodeID, report: CopyReport) -> None:
    if len(report.held) + len(report.lacking) > REPORTED_MAX:
        raise InvalidError(f"a report may name at most {REPORTED_MAX} images")
    for digest in (*report.held, *report.lacking):
        image = tx.images.get(digest)
        if image is None:
            continue
        holders, problems = set(image.holders) - {manager_id}, dict(image.problems)
        problems.pop(manager_id, None)
        if digest not in report.lacking:
            holders.add(manager_id)
        elif report.lacking[digest]:
            problems[manager_id] = report.lacking[digest]
        tx.update(replace(image, holders=tuple(sorted(holders)), problems=problems))


def _tidied(image: ClusterImage, managers: Collection[NodeID], now: float) -> ClusterImage:
    """Return an image without the copies of former managers, and without an expired lease."""
    return replace(
        image,
        holders=tuple(node_id for node_id in image.holders if node_id in managers),
        problems={key: text for key, text in image.problems.items() if key in managers},
        leased_until=image.leased_until if image.leased_until > now else 0.0,
    )
