"""What the builder needs of its daemon besides containers. Pure interfaces."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from proto.imageaccess import ImageAccess
from worker.build.settings import BuilderSettings
from worker.images.store import ImageStore


class Publication(Protocol):
    """What has become of a name that was to enter the cluster's store."""

    @property
    def digest(self) -> str:
        """Its digest there; "" if it has stayed local."""

    @property
    def message(self) -> str:
        """A line for the user; "" if there is nothing to say."""


Publish = Callable[[Sequence[str], ImageAccess], Awaitable[Sequence[Publication]]]
"""Enters images into the cluster's store."""
Fetch = Callable[[str], Awaitable[str | None]]
"""Brings an image of the cluster's store to this node; returns its ID, or None without one."""
DigestOf = Callable[[str, ImageAccess], Awaitable[str]]
"""Returns the digest of a name in the cluster's store; "" if this node knows none."""


class Daemon(Protocol):
    """The builder's settings, the node's images, and the cluster's store if there is one."""

    settings: BuilderSettings
    images: ImageStore
    publish: Publish | None
    fetch: Fetch | None
    fetch_granted: Fetch | None
    digest_of: DigestOf | None
