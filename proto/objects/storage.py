"""Where blobs are stored, and the pull-through cache. Fields are only added at the end."""

from __future__ import annotations

from proto.objects.spec import Stored


class StorageSettings(Stored, frozen=True):
    """Where the blobs of the image store are."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0


class CacheSettings(Stored, frozen=True):
    """The settings of the pull-through cache."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0


class CachedImage(Stored, frozen=True):
    """An image of an outside registry in the store."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    images: tuple[str, ...] = ()
