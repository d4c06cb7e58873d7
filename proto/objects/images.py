"""The cluster's image store. As in `spec.py`, fields are only ever added at the end."""

from __future__ import annotations

from collections.abc import Mapping

from proto.ids import NodeID
from proto.objects.spec import Stored

INDEX, ARTIFACT, DATA = "index", "artifact", "data"
"""The values of `ClusterImage.kind` for what is not the manifest of a container image."""


class ImageBlob(Stored, frozen=True):
    """A manifest, configuration or layer; `size` is in bytes."""

    digest: str
    size: int = 0


class ClusterImage(Stored, frozen=True):
    """An image in the cluster's store. Its ID is the digest of its manifest.

    Attributes:
        blobs: all its files, the manifest first. They are on disks, not in the replicated state.
        image_id: the digest of its configuration, which is its ID on each node.
        name: the name under which it was last published, for messages.
        holders: the managers that have all its blobs on their disks, sorted.
        problems: why other managers cannot store it, by node ID.
        leased_until: an upload keeps it until this time, in seconds since the epoch.
        collections: those that have published it, sorted; () if that is only `/`.
        kind: `INDEX`, `ARTIFACT` for another manifest, or `DATA` for a file without a manifest.
        children: the digests of the manifests that an index lists.
        subject: the digest of the manifest that it refers to, as a signature does.
        is_pushed: whether a client wrote the manifest, so that its layers may not be what its
            configuration says.
        generations: for each blob, the generation of its object in the bucket, negated if that is
            lost; () if the image was not uploaded.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    blobs: tuple[ImageBlob, ...] = ()
    media_type: str = ""
    image_id: str = ""
    os: str = ""
    architecture: str = ""
    variant: str = ""
    name: str = ""
    holders: tuple[NodeID, ...] = ()
    problems: Mapping[NodeID, str] = {}
    leased_until: float = 0.0
    collections: tuple[str, ...] = ()
    kind: str = ""
    children: tuple[str, ...] = ()
    subject: str = ""
    is_pushed: bool = False
    generations: tuple[int, ...] = ()

    @property
    def is_in_bucket(self) -> bool:
        """Whether the bucket has all its blobs."""
        return bool(self.generations) and min(self.generations) > 0

    @property
    def size_bytes(self) -> int:
        """The size of its distinct blobs."""
        return sum(blob.size for blob in set(self.blobs))


class ImageTag(Stored, frozen=True):
    """A name in the cluster's store. Its ID is the name in the familiar form: `shop:1`.

    Attributes:
        is_set_by_user: whether it counts only where `ImageAccess.trusts` its collection.
        pushed_at: when it was last pushed, if it is in a repository.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    digest: str = ""
    collection: str = "/"
    is_set_by_user: bool = False
    pushed_at: float = 0.0

    @property
    def repository(self) -> str:
        """The name without the tag."""
        return self.id.rpartition(":")[0]

    @property
    def tag(self) -> str:
        """The part after the colon."""
        return self.id.rpartition(":")[2]


class ExpiredName(Stored, frozen=True):
    """A name that a prune or a retention rule has removed, so that nodes remove their copies too.

    That the store lacks a name says too little: after a restore, a node may have the only copy.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
