"""What the builder needs of its daemon besides containers. Pure interfaces."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Protocol

from proto.access.imageaccess import ImageAccess
from proto.images.storenames import store_name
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

    @property
    def name(self) -> str:
        """The name."""

    @property
    def reason(self) -> str:
        """Why it has stayed local; "" if it has not, or outside a swarm."""


def refusal_of(publications: Iterable[Publication]) -> str:
    """Return why names were not published; those with a registry's host never are."""
    return "; ".join(
        f"{each.name}: {each.reason}"
        for each in publications
        if each.reason and store_name(each.name)
    )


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
