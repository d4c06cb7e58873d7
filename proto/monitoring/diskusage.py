"""What takes the space in a node's state directory, as `swarm system df` shows it. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

DISK_PATH = "/disk/v1"

IMAGES = "images"
LOGS = "container logs"
CONTAINERS = "containers"
VOLUMES = "volumes"
BUILD_CACHE = "build cache"
IMAGE_STORE = "image store"
CLUSTER_STATE = "cluster state"
AUDIT_LOG = "audit log"
OTHER = "other files"
KINDS = (
    *(IMAGES, CONTAINERS, LOGS, VOLUMES, BUILD_CACHE),
    *(IMAGE_STORE, CLUSTER_STATE, AUDIT_LOG, OTHER),
)
"""Each file of the state directory is of exactly one kind."""

OUTSIDE = "files outside the state directory"

ITEMS_MAX = 10
"""How many of its largest items a node names."""


class DiskItem(msgspec.Struct, frozen=True, rename="pascal"):
    """Something that takes space, such as `log of web.1` or `images`; `size` is in bytes."""

    name: str
    size: int


class DiskUsage(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The disk of a state directory. Sizes are in bytes; the API shows this as it is.

    Attributes:
        reserve: the free space below which builds and uploads are rejected.
        state: the value of a `DiskState`; "" if all is well.
        kinds: the size of each of `KINDS`. A file with several hard links counts once.
        outside: what other files on the same file system take.
        largest: the largest items on that file system, in descending order.
    """

    path: str
    total: int
    free: int
    reserve: int
    state: str = ""
    kinds: Mapping[str, int] = {}
    outside: int = 0
    largest: tuple[DiskItem, ...] = ()
