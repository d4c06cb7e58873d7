"""Where blobs are stored, and the pull-through cache. Fields are only added at the end."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

from proto.objects.spec import Stored


class Bucket(Stored, frozen=True):
    """An S3 bucket, and the credentials for it.

    Attributes:
        is_virtual_hosted: whether its name goes into the host of URLs, and not into their path.
        ca_pem: the CAs of the endpoint; "" for the machine's.
    """

    endpoint: str = ""
    name: str = ""
    region: str = ""
    access_key: str = ""
    secret_key: str = ""
    is_virtual_hosted: bool = False
    ca_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return f"Bucket(endpoint={self.endpoint!r}, name={self.name!r}, hidden)"


class StorageSettings(Stored, frozen=True):
    """The bucket of the image store. Without this row, blobs are on the managers' disks.

    Attributes:
        prefix: the user's part of all keys.
        folder: the part that follows. It is random, so that no other cluster has it.
        cache_bytes: how much of the bucket each manager keeps on its disk.
        revision: the version of the last change that a user has made.
        generation: is part of the keys of new objects; it rises before objects are deleted.
        first_generation: its value when the last move to the bucket began.
        owner: this cluster deletes objects only while the folder's owner object has this text.
        is_leaving: whether the blobs are moving back to the disks.
        is_abandoned: whether that move neither waits for blobs nor deletes objects.
        is_restored: whether the state is from a backup, whose cluster may still use the folder.
        is_checked: whether the leader has compared the bucket with the state in this revision.
        problem: the leader's last error with the bucket.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    bucket: Bucket = Bucket()
    prefix: str = ""
    folder: str = ""
    cache_bytes: int = 0
    revision: int = 0
    generation: int = 0
    first_generation: int = 0
    owner: str = ""
    is_leaving: bool = False
    is_abandoned: bool = False
    is_restored: bool = False
    is_checked: bool = False
    problem: str = ""

    @property
    def root(self) -> str:
        """The beginning of all keys of this cluster, with a slash at its end."""
        return f"{self.prefix}/{self.folder}/".lstrip("/")


class CacheSettings(Stored, frozen=True):
    """The settings of the pull-through cache. Without this row it is off.

    Attributes:
        registries: their hosts, or only `*` for all.
        expiry_seconds: how long an image is kept after its last use.
        bytes_max: above this size, unused images are removed sooner.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    registries: tuple[str, ...] = ()
    expiry_seconds: float = 0.0
    bytes_max: int = 0


class CachedImage(Stored, frozen=True):
    """An image or index of an outside registry. Its ID is `host/path@digest`.

    Attributes:
        parts: the rows of `ClusterImage` with its blobs. The key is the digest of a platform's
            manifest, or "" for the part that only describes it.
        tags: for each tag, when the registry was first seen to have moved it here.
        is_public: whether the registry has admitted a caller without credentials.
        collections: those for which the registry has admitted a pull, the latest last.
        used_at: when it was last used, roughly.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    parts: Mapping[str, str] = {}
    tags: Mapping[str, float] = {}
    is_public: bool = False
    collections: tuple[str, ...] = ()
    used_at: float = 0.0

    @property
    def images(self) -> tuple[str, ...]:
        """The IDs of its parts."""
        return tuple(sorted(set(self.parts.values())))

    @property
    def repository(self) -> str:
        """The host and the path."""
        return self.id.partition("@")[0]

    @property
    def digest(self) -> str:
        """The digest of its index or manifest."""
        return self.id.partition("@")[2]

    @property
    def has_layers(self) -> bool:
        """Whether it has the image of any platform."""
        return any(self.parts)
