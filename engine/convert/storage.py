"""The JSON about the image store's bucket and the pull-through cache. Pure."""

from __future__ import annotations

import msgspec


class WireBucket(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The settings of the bucket, without its secret key.

    Attributes:
        folder: the part of all keys that follows the prefix.
        cache_size: how many bytes of the bucket each manager keeps on its disk.
        is_restored: whether nothing is deleted, because the cluster was restored from a backup.
    """

    endpoint: str
    bucket: str
    region: str
    prefix: str
    folder: str
    access_key: str
    virtual_hosted: bool
    has_certificate_authority: bool
    cache_size: int
    is_restored: bool


class WireStorage(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Where the blobs of the image store are.

    Attributes:
        type: `local` or `s3`; during a move, where they are going.
        state: `ready`, `moving`, or `cleaning` while the bucket is emptied after a move back.
        images_done: how many of `images` are there already; `size_done` is their part of `size`.
        problems: what holds up the move, or is wrong with the bucket.
    """

    type: str
    state: str
    images: int
    images_done: int
    size: int
    size_done: int
    problems: list[str]
    s3: WireBucket | None


class WireCachedImage(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """An image or index in the cache.

    Attributes:
        platforms: those whose layers are cached.
        public: whether its registry admits callers without credentials.
        collections: those for which the registry has admitted a pull.
        services: those that run it, or would after a rollback.
    """

    repository: str
    digest: str
    tags: list[str]
    platforms: list[str]
    size: int
    public: bool
    collections: list[str]
    used_at: str
    services: list[str]


class WireCache(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The settings and the content of the pull-through cache; `*` stands for all registries."""

    enabled: bool
    registries: list[str]
    expiry_seconds: float
    max_size: int
    size: int
    images: list[WireCachedImage]
