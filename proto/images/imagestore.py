"""What the nodes agree on about the cluster's image store: their messages. Pure."""

from __future__ import annotations

import msgspec

from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.images.registry import RecordBlob, RecordManifest
from proto.images.scanchanges import ScanChange
from proto.images.storenames import STORE_LABEL, publication_line
from proto.objects import ClusterImage, ContainerSpec

PLATFORMS_MAX = 16
"""For how many platforms one image may be built."""


def stored_digest(container: ContainerSpec) -> str:
    """Return the digest of a container's image if that comes from the store; otherwise ""."""
    return container.image.partition("@")[2] if STORE_LABEL in container.labels else ""


class Publication(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The outcome of publishing one name.

    Attributes:
        digest: the digest of the image in the store; "" if it has stayed local.
        copies: how many managers had it when the name was set; 0 if the bucket has it.
        reason: why it has stayed local; "" outside a swarm, where nobody expects otherwise.
    """

    name: str
    digest: str = ""
    copies: int = 0
    reason: str = ""

    @property
    def message(self) -> str:
        """One line for the user; "" if there is nothing to say."""
        if self.digest:
            return publication_line(self.name, self.digest, self.copies)
        return f"{self.name} stays local: {self.reason}" if self.reason else ""


class Export(msgspec.Struct, frozen=True):
    """An image of a node, as it would enter the store."""

    image: ClusterImage
    manifest: bytes


class Upload(msgspec.Struct, frozen=True, tag=True):
    """A manager has all blobs of an image, and begins or renews its lease."""

    image: ClusterImage


class SetName(msgspec.Struct, frozen=True, tag=True):
    """A manager names an image, which a majority of the managers must have."""

    name: str
    digest: str
    access: ImageAccess = FULL_ACCESS


class MoveName(msgspec.Struct, frozen=True, tag=True):
    """A manager moves a name and its image to another collection, for an administrator."""

    name: str
    collection: str


class CopyReport(msgspec.Struct, frozen=True, tag=True):
    """A manager's changed copies: the images that it has, and those that it lacks.

    The values of `lacking` say why it cannot store an image; "" if it is fetching it.
    """

    held: tuple[str, ...] = ()
    lacking: dict[str, str] = {}


StoreChange = Upload | SetName | MoveName | CopyReport | RecordBlob | RecordManifest | ScanChange
"""What a manager asks the leader to store."""


CANDIDATES_MAX = 500
"""About how many images a node asks at once."""


class RemovalCandidate(msgspec.Struct, frozen=True, kw_only=True):
    """An image that a node would remove, unless the cluster still needs it.

    Attributes:
        digests: those of its manifests and indexes.
        tags: all its tags, as full references.
        published: the names, such as its tags, that keep it until they have expired in the store.
    """

    image_id: str
    digests: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    published: tuple[str, ...] = ()
