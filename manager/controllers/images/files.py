"""Reads the blobs of the store on a manager, and adds files that are no images."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import shutil
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from manager.controllers.images.copies import Copies
from manager.controllers.images.peers import Peers
from manager.controllers.images.publisher import replicate
from proto.errors import InvalidError, UnavailableError
from proto.images.imagestore import StoreChange
from proto.objects import ClusterImage, ImageBlob
from proto.objects.images import DATA
from proto.system.paths import path_exists
from worker.diskspace import check_reserve
from worker.images.blobs.directory import BlobDirectory
from worker.images.blobs.verify import MANIFEST_BYTES_MAX, in_blob_thread
from worker.images.formats.config import digest_of

if TYPE_CHECKING:
    from manager.controllers.host import Manager


class StoredFiles:
    """The blobs of the store, whether or not this manager has its copies yet."""

    def __init__(self, manager: Callable[[], Manager], copies: Copies, peers: Peers) -> None:
        """Keep the parts; `manager` raises an error on a node that is none."""
        self.manager = manager
        self.copies = copies
        self.peers = peers

    @property
    def directory(self) -> BlobDirectory:
        """This manager's copies."""
        return self.copies.directory

    async def tell_leader(self, change: StoreChange) -> int:
        """Have the leader store a change; see `Peers.tell_leader`."""
        return await self.peers.tell_leader(self.manager(), change)

    async def add(self, blob: ImageBlob, file: Path) -> None:
        """Move a verified temporary file into the directory; the caller has a lease on it."""
        async with self.directory.lock(blob.digest):
            await self.copies.add(blob.digest, file)

    async def add_bytes(self, blob: ImageBlob, data: bytes) -> None:
        """Put a small blob into the directory; the caller has a lease on it."""
        await self.copies.add_bytes(blob, data)

    @contextlib.asynccontextmanager
    async def opened(self, image: ClusterImage, blob: ImageBlob) -> AsyncIterator[Path]:
        """Provide a plain file with a blob of an image; errors are those of `holding`."""
        async with self.holding(image, blob), self.directory.plain_file(blob) as path:
            yield path

    @contextlib.asynccontextmanager
    async def holding(self, image: ClusterImage, blob: ImageBlob) -> AsyncIterator[None]:
        """Have a blob of an image in the directory, in either form, during the block.

        Raises:
            UnavailableError: this manager lacks it, and no node has sent it.
        """
        directory = self.copies.directory
        with directory.lease([blob.digest]):
            is_compressed = blob.digest in directory.compressed
            path = directory.compressed_path(blob) if is_compressed else directory.path(blob.digest)
            if not directory.has(blob) or not path_exists(path):
                if directory.has(blob):
                    await directory.scan()  # The file was lost since the last look.
                await self.copies.ensure(self.manager(), image, blob)
            yield

    async def read(self, image: ClusterImage, blob: ImageBlob) -> bytes:
        """Return a small blob; a damaged copy is replaced first.

        Raises:
            InvalidError: it is larger than `MANIFEST_BYTES_MAX`.
            UnavailableError: there is no intact copy.
        """
        if blob.size > MANIFEST_BYTES_MAX:
            raise InvalidError(
                f"the blob {blob.digest} has {blob.size} bytes: the limit is {MANIFEST_BYTES_MAX}"
            )
        for _ in range(2):
            async with self.opened(image, blob) as path:
                data = await asyncio.to_thread(_intact, path, blob)
            if data is not None:
                return data
            await self.copies.verify(blob.digest)
        raise UnavailableError(f"this manager's disk keeps damaging the blob {blob.digest}")

    async def replicate(self, image: ClusterImage) -> None:
        """Add an image whose blobs this manager has; return when it is durable, with a lease."""
        await replicate(self.manager(), self.peers, image, self.copies)

    async def add_data(self, path: Path) -> ClusterImage:
        """Store a copy of a file. A row must name the result in its `images` within the lease."""
        directory = self.copies.directory

        def copy(target: Path) -> ImageBlob:
            shutil.copyfile(path, target)
            with target.open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
            return ImageBlob(digest=f"sha256:{digest}", size=target.stat().st_size)

        async with directory.temporary() as file:
            check_reserve(directory.root, path.stat().st_size)
            blob = await in_blob_thread(lambda _: copy(file), directory.root)
            image = ClusterImage(id=blob.digest, blobs=(blob,), kind=DATA)
            with directory.lease([blob.digest]):
                await self.add(blob, file)
                await self.replicate(image)
        return image


def _intact(path: Path, blob: ImageBlob) -> bytes | None:
    try:
        with path.open("rb") as file:
            data = file.read(blob.size + 1)
    except FileNotFoundError:  # The scrubber has just dropped it.
        return None
    return data if digest_of(data) == blob.digest else None
