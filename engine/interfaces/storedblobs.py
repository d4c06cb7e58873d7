"""What the API needs of the blobs in the cluster's store (`manager/controllers/images`)."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from aiohttp import web

from proto.objects import ClusterImage, ImageBlob

if TYPE_CHECKING:
    from proto.images.imagestore import StoreChange
    from worker.images.blobs.directory import BlobDirectory

SENDS_MAX = 8
"""How many large blobs a node sends at once; others wait, and then ask another manager."""
SENDS: web.AppKey[asyncio.Semaphore] = web.AppKey("blob sends", asyncio.Semaphore)


class StoredBlobs(Protocol):
    """The blobs of the store on a manager."""

    @property
    def directory(self) -> BlobDirectory:
        """This manager's copies."""

    def holding(self, image: ClusterImage, blob: ImageBlob) -> AbstractAsyncContextManager[None]:
        """Have a blob of an image in the directory, in either form, during a block."""

    def opened(self, image: ClusterImage, blob: ImageBlob) -> AbstractAsyncContextManager[Path]:
        """Provide the file with a blob of an image, and keep it during the block."""

    async def read(self, image: ClusterImage, blob: ImageBlob) -> bytes:
        """Return a small blob."""

    async def add(self, blob: ImageBlob, file: Path) -> None:
        """Move a verified temporary file into the directory; the caller has a lease on it."""

    async def add_bytes(self, blob: ImageBlob, data: bytes) -> None:
        """Put a small blob into the directory; the caller has a lease on it."""

    async def add_data(self, path: Path) -> ClusterImage:
        """Store a copy of a file that is no image."""

    async def replicate(self, image: ClusterImage) -> None:
        """Add an image whose blobs this manager has; return when it is durable, with a lease."""

    async def tell_leader(self, change: StoreChange) -> int:
        """Have the leader store a change."""
