"""Decides where the copies of images belong. Pure.

Every manager keeps every image. A name is set only while a majority of the managers has the image.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from manager.store.tables import View
from proto.ids import NodeID
from proto.imagestore import CopyReport
from proto.objects import ClusterImage, NodeRole

REPORTED_MAX = 100
"""How many images one report may change; a transaction has at most 200 changes."""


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


def majority(count: int) -> int:
    """Return how many of `count` managers are a majority."""
    return count // 2 + 1


def copies_of(image: ClusterImage, managers: Collection[NodeID]) -> int:
    """Count the managers that have an image."""
    return sum(node_id in managers for node_id in image.holders)


def is_durable(image: ClusterImage, managers: Collection[NodeID]) -> bool:
    """Tell whether a majority of the managers has an image."""
    return copies_of(image, managers) >= majority(len(managers))


def is_hopeless(image: ClusterImage, managers: Collection[NodeID]) -> bool:
    """Tell whether so many managers cannot store an image that the others are no majority."""
    return sum(node_id not in image.problems for node_id in managers) < majority(len(managers))


def plan_replica(
    images: Iterable[ClusterImage],
    me: NodeID,
    sizes: Mapping[str, int],
    leased: Collection[str] = (),
    problems: Mapping[str, str] = {},
) -> ReplicaPlan:
    """Compare a manager's disk with the replicated state.

    Args:
        images: all images of the store.
        me: the manager.
        sizes: the sizes of the blobs on its disk, by digest.
        leased: the blobs that operations on this manager are using.
        problems: why it could not store images, by their digests.
    """
    needed: set[str] = set()
    held: list[str] = []
    lacking: dict[str, str] = {}
    fetch = []
    for image in sorted(images, key=lambda image: (len(image.holders), image.id)):
        needed.update(blob.digest for blob in image.blobs)
        has_room = len(held) + len(lacking) < REPORTED_MAX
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
        image for image in images if leaving in image.holders and copies_of(image, alive) < needed
    ]


def staying_managers(view: View, leaving: NodeID) -> frozenset[NodeID]:
    """Return the managers other than `leaving` that nobody has demoted."""
    return frozenset(
        node_id
        for node_id in managers_of(view) - {leaving}
        if (node := view.nodes.get(node_id)) is not None and node.spec.role is NodeRole.MANAGER
    )
