"""The calls that the builder process makes to its daemon, and their results. Pure values.

Everything that a call acquires belongs to a build, and lasts until `EndBuild`.
"""

from __future__ import annotations

import msgspec

from proto.access.imageaccess import ImageAccess
from proto.ids import ContainerID, ImageID
from proto.objects import RegistryAuth
from worker.runtime.api import ContainerConfig, ContainerFile


class _Call(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A call on behalf of the build with this number."""

    build: int


class BeginBuild(_Call, frozen=True, kw_only=True):
    """Give a build its rights, and refuse tags that are taken. Without this it reaches no image."""

    access: ImageAccess
    tags: tuple[str, ...] = ()


class FindImage(_Call, frozen=True, kw_only=True):
    """Lease an image of this node or of the cluster's store; the result is `BaseImage | None`.

    The node's image counts unless `skip_local` is set, or its tag has entered the store and been
    replaced there. `granted` comes from `BuildInputs.stored_image`.
    """

    reference: str
    platform: str
    skip_local: bool = False
    granted: str = ""


class PullImage(_Call, frozen=True, kw_only=True):
    """Pull and lease an image; the result is a `BaseImage`. Notes tell the progress."""

    reference: str
    platform: str
    auth: RegistryAuth | None = None


class LeaseLayers(_Call, frozen=True, kw_only=True):
    """Lease layers, present or future; the result maps the present ones to their directories."""

    diff_ids: tuple[str, ...]


class CreateStep(_Call, frozen=True, kw_only=True):
    """Create the container of a `RUN` step; the result is its directory, for attaching.

    The daemon adds the network, the cgroup and the user namespace to `config`.
    """

    config: ContainerConfig
    files: tuple[ContainerFile, ...] = ()
    network: str = "default"


class RunStep(_Call, frozen=True, kw_only=True):
    """Start a created container and wait for it; the result is an `ExitStatus`."""

    container_id: ContainerID


class RemoveStep(_Call, frozen=True, kw_only=True):
    """Kill and remove a container, if it exists. What it has written stays."""

    container_id: ContainerID


class NewLayer(msgspec.Struct, frozen=True, kw_only=True):
    """A layer whose uncompressed archive and directory the image store takes by renaming them."""

    diff_id: str
    blob: str
    directory: str
    tar_bytes: int
    size_bytes: int


class AddLayer(_Call, frozen=True, kw_only=True):
    """Add a leased layer to the image store; the result is its directory there."""

    layer: NewLayer


class AddImage(_Call, frozen=True, kw_only=True):
    """Add and tag an image whose layers are leased and present; the result is an `AddedImage`."""

    config: bytes
    tags: tuple[str, ...]
    is_local: bool = False


class PushImage(_Call, frozen=True, kw_only=True):
    """Push a tag; the result is the digest in the registry. Notes tell the progress."""

    tag: str
    auth: RegistryAuth | None = None


class Publish(_Call, frozen=True, kw_only=True):
    """Enter tags into the cluster's store; the result is a `Published`."""

    tags: tuple[str, ...]


class MarkPublished(_Call, frozen=True, kw_only=True):
    """Note that a manager has entered tags of this node into the cluster's store."""

    tags: tuple[str, ...]
    image_id: ImageID


class EndBuild(_Call, frozen=True, kw_only=True):
    """Release a build's leases, containers and networks."""


Call = (
    BeginBuild
    | FindImage
    | PullImage
    | LeaseLayers
    | CreateStep
    | RunStep
    | RemoveStep
    | AddLayer
    | AddImage
    | PushImage
    | Publish
    | MarkPublished
    | EndBuild
)


class BaseImage(msgspec.Struct, frozen=True, kw_only=True):
    """A leased image. `directories` has one entry for each of `diff_ids`.

    `origin` says where it was found, and `hides_stored` that the cluster's store has another image
    of its name.
    """

    id: ImageID
    config: bytes
    diff_ids: tuple[str, ...]
    directories: tuple[str, ...]
    origin: str = "its registry"
    hides_stored: bool = False


class AddedImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image in the node's store, and the digest of its manifest."""

    id: ImageID
    digest: str


class Published(msgspec.Struct, frozen=True, kw_only=True):
    """What has become of the tags; `digest` is "" unless all have entered the cluster's store.

    `refusal` says why names that the store could have are not in it.
    """

    digest: str = ""
    note: str = ""
    refusal: str = ""
