"""What the nodes agree on about the pull-through cache. Pure."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.objects import ClusterImage, Ownership, RegistryAuth

ALL_REGISTRIES = "*"


def is_cached(registries: Collection[str], domain: str) -> bool:
    """Tell whether a cache for these registries takes the images of a host."""
    return ALL_REGISTRIES in registries or domain.lower() in registries


def task_access(ownership: Ownership | None) -> ImageAccess:
    """Return the rights with which a task pulls its image."""
    if ownership is None:
        return FULL_ACCESS
    return ImageAccess(
        collection=ownership.collection,
        subtrees=ownership.images,
        has_host_access=ownership.has_host_access,
    )


class CacheChange(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """New settings of the cache.

    Attributes:
        registries: the hosts to add. Without any, a cache that is off is enabled for all.
        expiry_seconds: how long an image is kept after its last use.
        max_size: the bytes above which unused images are removed sooner.
    """

    registries: list[str] = []
    expiry_seconds: float | None = None
    max_size: int | None = None


class CacheRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A node asks the leader for an image of a registry.

    Attributes:
        platform: as in `--platform`; "" asks only for the index or the manifest.
        is_check: whether the caller can do without the answer, so that a registry gets little time.
        id: is the same when the node asks again for the result.
    """

    reference: str
    auth: RegistryAuth | None = None
    access: ImageAccess = FULL_ACCESS
    platform: str = ""
    is_check: bool = False
    id: str = ""


class CacheAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """The leader's answer. Without `files` and `error`, it is still working.

    Attributes:
        digest: what the reference leads to.
        files: the row of the image store that has the blobs.
        error: why the node has to ask the registry itself.
    """

    digest: str = ""
    files: ClusterImage | None = None
    error: str = ""
