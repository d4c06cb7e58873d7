"""Reads an image from the cluster's pull-through cache as if that were its registry."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from proto.errors import NotFoundError
from proto.images.imagecache import CacheRequest
from proto.images.oci import Descriptor
from proto.images.references import Reference
from proto.objects import ImageBlob


class CachedFiles(NamedTuple):
    """An image that the cache has for a caller.

    Attributes:
        digest: what its reference leads to.
        blobs: its documents and layers, by digest.
        obtain: creates a file with a verified blob.
    """

    digest: str
    blobs: Mapping[str, ImageBlob]
    obtain: Callable[[ImageBlob, Path], Awaitable[None]]


class PullCache(NamedTuple):
    """The cluster's cache, as a node knows it.

    Attributes:
        takes: tells whether it is on for a registry.
        find: has an image cached; raises `SwarmError` if the node must pull it itself.
    """

    takes: Callable[[str], bool]
    find: Callable[[CacheRequest], Awaitable[CachedFiles]]


class CachedRepository:
    """Has the methods of `RepositoryClient` that a pull needs."""

    def __init__(self, files: CachedFiles, scratch: Path) -> None:
        """Keep documents in `scratch` while they are read."""
        self._files = files
        self._scratch = scratch

    async def resolve(self, _limits: object = None) -> tuple[str, bytes | None]:
        """Return the digest of the reference."""
        return self._files.digest, None

    async def manifest(self, reference: Reference) -> bytes:
        """Return the exact bytes of a manifest or index."""
        return await self._document(reference.digest or self._files.digest)

    async def config(self, _image: Reference, digest: str) -> bytes:
        """Return the exact bytes of an image's configuration."""
        return await self._document(digest)

    async def download(self, blob: Descriptor, target: Path, report: Callable[[int], None]) -> None:
        """Write a verified layer to a file."""
        await self._files.obtain(self._blob(blob.digest), target)
        report(blob.size)

    def _blob(self, digest: str) -> ImageBlob:
        blob = self._files.blobs.get(digest)
        if blob is None:
            raise NotFoundError("blob", digest, f"the cache lacks the blob {digest}")
        return blob

    async def _document(self, digest: str) -> bytes:
        blob, path = self._blob(digest), self._scratch / secrets.token_hex(8)
        await self._files.obtain(blob, path)
        return await asyncio.to_thread(path.read_bytes)
