"""Decides where the copies of images belong. Pure.

Every manager keeps every image, unless a bucket has it; then its blobs on a disk are only a cache.
A name is set only while the bucket or a majority of the managers has the image.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from manager.store.tables import View
from proto.ids import NodeID
from proto.images.imagestore import CopyReport
from proto.objects import CacheSettings, ClusterImage, NodeRole

REPORTED_MAX = 100
"""How many images one report may change; a transaction has at most 200 changes."""

CACHED_SECONDS_MIN = 5.0
"""A blob of the bucket stays on a disk for this long after its last use, whatever the limit."""


class ReplicaPlan(NamedTuple):
    """What a manager has to do about its own copies.

    Attributes:
        report: what the replicated state has wrong about them; None if it is right.
        fetch: the images of which blobs are missing, those with the fewest copies first.
        delete: the digests of blobs that no image has.
    """

    report: CopyReport | None
    fetch: list[ClusterImage]
    delete: list[str]


def managers_of(view: View) -> frozenset[NodeID]:
    """Return the managers that have joined the Raft group."""
    return frozenset(
        node.id
        for node in view.nodes
        if node.role is NodeRole.MANAGER and node.manager_status is not None
    )


def cached_registries(view: View) -> tuple[str, ...]:
    """Return the registries of the pull-through cache; () while it is off."""
    table = view.table(CacheSettings)
    return next(iter(table)).registries if len(table) else ()


def majority(count: int) -> int:
    """Return how many of `count` managers are a majority."""
    return count // 2 + 1


def copies_of(image: ClusterImage, managers: Collection[NodeID]) -> int:
    """Count the managers that have an image."""
    return sum(node_id in managers for node_id in image.holders)


def is_durable(
    image: ClusterImage, managers: Collection[NodeID], *, counts_bucket: bool = True
) -> bool:
    """Tell whether the bucket or a majority of the managers has an image."""
    if counts_bucket and image.is_in_bucket:
        return True
    return copies_of(image, managers) >= majority(len(managers))


def is_available(image: ClusterImage, managers: Collection[NodeID]) -> bool:
    """Tell whether the bucket or any manager has an image."""
    return image.is_in_bucket or copies_of(image, managers) > 0


def is_hopeless(image: ClusterImage, managers: Collection[NodeID]) -> bool:
    """Tell whether so many managers cannot store an image that the others are no majority."""
    return sum(node_id not in image.problems for node_id in managers) < majority(len(managers))


def plan_replica(
    images: Iterable[ClusterImage],
    me: NodeID,
    sizes: Mapping[str, int],
    leased: Collection[str] = (),
    problems: Mapping[str, str] = {},
    *,
    has_bucket: bool = False,
) -> ReplicaPlan:
    """Compare a manager's disk with the replicated state.

    Args:
        images: all images of the store.
        me: the manager.
        sizes: the sizes of the blobs on its disk, by digest.
        leased: the blobs that operations on this manager are using.
        problems: why it could not store images, by their digests.
        has_bucket: whether images belong in a bucket.
    """
    needed: set[str] = set()
    held: list[str] = []
    lacking: dict[str, str] = {}
    fetch = []
    for image in sorted(images, key=lambda image: (len(image.holders), image.id)):
        needed.update(blob.digest for blob in image.blobs)
        has_room = len(held) + len(lacking) < REPORTED_MAX
        if has_bucket and image.is_in_bucket:
            if (me in image.holders or me in image.problems) and has_room:
                lacking[image.id] = ""
            continue
        if has_bucket and image.leased_until:
            continue  # The manager that has received it is uploading it.
        if all(sizes.get(blob.digest) == blob.size for blob in image.blobs):
            if me not in image.holders and has_room:
                held.append(image.id)
            continue
        fetch.append(image)
        problem = problems.get(image.id, "")
        if (me in image.holders or image.problems.get(me, "") != problem) and has_room:
            lacking[image.id] = problem
    report = CopyReport(tuple(held), lacking) if held or lacking else None
    delete = sorted(digest for digest in sizes if digest not in needed and digest not in leased)
    return ReplicaPlan(report, fetch, delete)


def cached_blobs(images: Iterable[ClusterImage], me: NodeID) -> set[str]:
    """Return the digests of the blobs that a manager's disk has only as a cache of the bucket."""
    needed: set[str] = set()
    cached: set[str] = set()
    for image in images:
        # A holder keeps the blobs until the state says otherwise: a move back would count on it.
        is_cached = image.is_in_bucket and me not in image.holders
        (cached if is_cached else needed).update(blob.digest for blob in image.blobs)
    return cached - needed


def evicted(
    sizes: Mapping[str, int],
    used_at: Mapping[str, float],
    now: float,
    bytes_max: int,
    spare_bytes: int,
) -> list[str]:
    """Return the cached blobs to delete, the least recently used first.

    Args:
        sizes: those of the cached blobs that nothing is using, by digest.
        used_at: when each was last used.
        now: the time on the same clock.
        bytes_max: the limit of the cache.
        spare_bytes: the free space of the disk. The cache takes at most half of what it could have.
    """
    total = sum(sizes.values())
    excess, found = total - min(bytes_max, (total + spare_bytes) // 2), []
    for digest in sorted(sizes, key=lambda digest: (used_at[digest], digest)):
        if excess <= 0 or now - used_at[digest] < CACHED_SECONDS_MIN:
            break
        found.append(digest)
        excess -= sizes[digest]
    return found


def awaited_images(
    images: Iterable[ClusterImage],
    leaving: NodeID,
    staying: Collection[NodeID],
    reachable: Collection[NodeID],
) -> list[ClusterImage]:
    """Return the images that other managers must fetch before one may leave the group.

    Nobody waits for a manager that is unreachable, whether it would send or receive the copy.
    """
    if leaving not in reachable:
        return []
    alive = [node_id for node_id in staying if node_id in reachable]
    needed = min(majority(len(staying)), len(alive))
    return [
        image
        for image in images
        if leaving in image.holders and not image.is_in_bucket and copies_of(image, alive) < needed
    ]


def staying_managers(view: View, leaving: NodeID) -> frozenset[NodeID]:
    """Return the managers other than `leaving` that nobody has demoted."""
    return frozenset(
        node_id
        for node_id in managers_of(view) - {leaving}
        if (node := view.nodes.get(node_id)) is not None and node.spec.role is NodeRole.MANAGER
    )
