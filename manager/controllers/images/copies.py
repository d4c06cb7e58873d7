"""Creates and verifies the blobs on a manager's disk."""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from manager.control.images.usage import nodes_with_tasks
from manager.controllers.images.peers import Peers
from manager.store.images.bucket import generation_of, storage_of
from manager.store.images.copies import managers_of
from proto.errors import CorruptError, InvalidError, RuntimeFailedError, UnavailableError
from proto.objects import ClusterImage, ImageBlob, NodeState
from proto.system.paths import path_exists
from worker.diskspace import check_reserve
from worker.images.blobs.directory import BlobDirectory, link_or_copy
from worker.images.blobs.exchange import all_of
from worker.images.blobs.transfer import Downloader, Peer
from worker.images.blobs.verify import Consume, ignore, in_blob_thread, is_damage, read_file
from worker.images.content import Content

if TYPE_CHECKING:
    from manager.controllers.host import Manager
    from manager.controllers.images.bucket import BucketBlobs

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DOWNLOADS_MAX = 3
"""How many large blobs a node downloads at once."""

SMALL_BLOB_BYTES_MAX = 1 << 20
SMALL_DOWNLOADS_MAX = 4
"""Small blobs have places of their own, so that an edit does not wait for a large image."""

NODES_ASKED_MAX = 10
"""How many workers are asked in one attempt for a blob that no manager has."""


class Downloads:
    """Limits the downloads of this node."""

    def __init__(self) -> None:
        """Begin without downloads."""
        self._downloader = Downloader()
        self._large = asyncio.Semaphore(DOWNLOADS_MAX)
        self._small = asyncio.Semaphore(SMALL_DOWNLOADS_MAX)

    async def download(
        self,
        peers: Sequence[Peer],
        image: str,
        blob: ImageBlob,
        target: Path | None,
        consume: Consume,
    ) -> None:
        """Download a blob as `Downloader.download` does, when there is a free place."""
        async with self._small if blob.size <= SMALL_BLOB_BYTES_MAX else self._large:
            await self._downloader.download(peers, image, blob, target, consume)


class Copies:
    """The blobs of this manager.

    Attributes:
        directory: the files.
        verified: for each blob, its modification time when it was last verified, and when that was.
        changed: is set when a blob was added or dropped.
        arriving: the temporary file of each blob that is being downloaded.
    """

    def __init__(
        self, root: Path, content: Content, peers: Peers, downloads: Downloads, rng: random.Random
    ) -> None:
        """Keep blobs in `root`; `content` is the node's own image store."""
        self.directory = BlobDirectory(root)
        self.verified: dict[str, tuple[int, float]] = {}
        self.changed = asyncio.Event()
        self.arriving: dict[str, Path] = {}
        self._bucket: BucketBlobs | None = None
        self._content = content
        self._peers = peers
        self._downloads = downloads
        self._rng = rng
        self._not_repackable: set[str] = set()
        self._expected_bytes = 0

    @property
    def bucket(self) -> BucketBlobs:
        """The store's bucket; its code is loaded at the first use."""
        if self._bucket is None:
            from manager.controllers.images.bucket import BucketBlobs  # noqa: PLC0415 -- see above

            self._bucket = BucketBlobs(self, self._peers)
        return self._bucket

    async def close(self) -> None:
        """End the process that talks to the bucket."""
        if self._bucket is not None:
            await self._bucket.client.close()

    def has_all(self, image: ClusterImage) -> bool:
        """Tell whether this manager has all blobs of an image."""
        return all(map(self.directory.has, image.blobs))

    async def ensure_all(
        self, manager: Manager, image: ClusterImage, sources: Sequence[Peer] | None = None
    ) -> None:
        """Bring all blobs of an image to this manager's disk; see `ensure`."""
        await self.directory.open()
        missing = [blob for blob in image.blobs if not self.directory.has(blob)]
        await all_of(self.ensure(manager, image, blob, sources) for blob in missing)

    async def ensure(
        self,
        manager: Manager,
        image: ClusterImage,
        blob: ImageBlob,
        sources: Sequence[Peer] | None = None,
    ) -> None:
        """Bring a blob to this disk: from the node's images, the bucket, `sources`, or anyone.

        Raises:
            UnavailableError: no node has sent it.
            ResourceExhaustedError: it would take the disk's reserve.
        """
        await self.directory.open()
        async with self.directory.lock(blob.digest):
            if self.directory.has(blob):
                return
            async with self.directory.temporary() as file:
                own = self._content.disk.blob(blob.digest)
                is_here = path_exists(own)
                if not is_here or not await self._linked(own, file, blob):
                    if not await self._join_split(blob, file) and not await self._repacked(
                        blob, file
                    ):
                        await self._download(manager, sources, image, blob, file)
                    if is_here:
                        await self._replace_own(own, file, blob)
                await self.add(blob.digest, file)

    async def _linked(self, own: Path, file: Path, blob: ImageBlob) -> bool:
        """Take a blob from this node's images; return False if it is damaged or gone there."""
        try:
            await in_blob_thread(lambda _: link_or_copy(own, file), file.parent)
            await read_file(file, blob)
        except (CorruptError, RuntimeFailedError) as error:
            log.warning("own_blob_not_used", digest=blob.digest, error=error.message)
            await in_blob_thread(lambda _: file.unlink(missing_ok=True), file.parent)
            return False
        return True

    async def _join_split(self, blob: ImageBlob, file: Path) -> bool:
        """Restore a blob from a layer that this node has split; return whether that has worked."""
        disk = self._content.disk
        if (
            path_exists(disk.blob(blob.digest))
            or self._content.size_of_blob(blob.digest) != blob.size
        ):
            return False
        try:
            with self.receiving(blob):
                await self._content.copy_blob(blob.digest, file)
        except (CorruptError, RuntimeFailedError) as error:
            log.warning("own_blob_not_used", digest=blob.digest, error=error.message)
            return False
        return True

    async def _repacked(self, blob: ImageBlob, file: Path) -> bool:
        """Archive a built layer again from its unpacked files; return whether that gave the blob.

        The store, the node's image and the build cache share one file, so damage hits all three.
        """
        if blob.digest not in self._content.state.layers or blob.digest in self._not_repackable:
            return False
        from worker.build.files.pack import pack  # noqa: PLC0415 -- only after damage

        check_reserve(self.directory.root, blob.size)
        async with self._content.pinned([blob.digest]):
            layer = self._content.state.layers.get(blob.digest)
            if layer is None:
                return False
            root = self._content.disk.layer(layer.directory)
            try:
                await in_blob_thread(lambda stop: pack(root, file, stop, ignore, int), file.parent)
                await read_file(file, blob)
            except (CorruptError, InvalidError, RuntimeFailedError) as error:
                log.warning("layer_not_repacked", digest=blob.digest, error=error.message)
                if isinstance(error, CorruptError):  # Another program has archived it.
                    self._not_repackable.add(blob.digest)
                return False
        log.info("layer_repacked", digest=blob.digest)
        return True

    @contextlib.contextmanager
    def receiving(self, blob: ImageBlob) -> Iterator[None]:
        """Count a blob against the disk's free space while it is being written.

        Raises:
            ResourceExhaustedError: it would take the disk's reserve.
        """
        check_reserve(self.directory.root, self._expected_bytes + blob.size)
        self._expected_bytes += blob.size
        try:
            yield
        finally:
            self._expected_bytes -= blob.size

    async def _download(
        self,
        manager: Manager,
        sources: Sequence[Peer] | None,
        image: ClusterImage,
        blob: ImageBlob,
        file: Path,
    ) -> None:
        async def from_nodes() -> None:
            peers = self._sources(manager, image) if sources is None else sources
            await self._downloads.download(peers, image.id, blob, file, ignore)

        async def from_bucket() -> None:
            await self.bucket.download(manager, blob, file)

        view, ways, reasons = manager.store.view(), [from_nodes], {}
        if (settings := storage_of(view)) is not None and generation_of(view, blob.digest):
            # A bucket that has a problem may take long to fail.
            ways.insert(1 if settings.problem else 0, from_bucket)
        with self.receiving(blob):
            self.arriving[blob.digest] = file
            try:
                for way in ways:
                    try:
                        return await way()
                    except UnavailableError as error:
                        reasons[way] = error.message
            finally:
                del self.arriving[blob.digest]
        found = filter(None, (reasons.get(from_bucket), reasons[from_nodes]))
        raise UnavailableError(", and ".join(found))

    async def _replace_own(self, own: Path, file: Path, blob: ImageBlob) -> None:
        """Repair the node's own image, whose blob was the same damaged file."""
        async with self._content.scratch() as scratch, self._content.pinned([blob.digest]):

            def replace(_: object) -> None:
                if path_exists(own):
                    if own.stat().st_nlink > 1:  # The build cache has it too.
                        with file.open("rb") as intact, own.open("r+b") as damaged:
                            shutil.copyfileobj(intact, damaged)
                            damaged.truncate()
                    link_or_copy(file, scratch / "blob")
                    self._content.disk.take_blob(blob.digest, scratch / "blob")

            await self._content.in_thread(replace)

    def _sources(self, manager: Manager, image: ClusterImage) -> list[Peer]:
        """Return the other managers, those that have an image first, and then some workers."""
        view, me = manager.store.view(), self._peers.me.node_id
        found = self._peers.managers(lambda node_id: node_id in image.holders)
        managers, likely = managers_of(view), nodes_with_tasks(view, image.id)
        workers = [
            node.id
            for node in view.nodes
            if node.id != me and node.id not in managers and node.status.state is NodeState.READY
        ]
        self._rng.shuffle(workers)
        # Half of the places stay for a random choice, so that each node is asked sooner or later.
        first = [node_id for node_id in workers if node_id in likely][: NODES_ASKED_MAX // 2]
        asked = list(dict.fromkeys([*first, *workers]))[:NODES_ASKED_MAX]
        return found + [self._peers.node(manager, node_id) for node_id in asked]

    async def add(self, digest: str, file: Path) -> None:
        """Store a temporary file that was verified."""
        await self.directory.add(digest, file)
        self._note_verified(digest)
        self.changed.set()

    async def add_bytes(self, blob: ImageBlob, data: bytes) -> None:
        """Store a small blob, unless it is here."""
        await self.directory.open()
        async with self.directory.lock(blob.digest):
            if not self.directory.has(blob):
                async with self.directory.temporary() as file:
                    await in_blob_thread(lambda _: file.write_bytes(data), file.parent)
                    await read_file(file, blob)
                    await self.add(blob.digest, file)

    def _note_verified(self, digest: str) -> None:
        now = asyncio.get_running_loop().time()
        self.verified[digest] = (self.directory.modified.get(digest, 0), now)

    async def verify(self, digest: str) -> bool:
        """Read a blob, and drop it if it is damaged; return whether this manager still has it."""
        async with self.directory.lock(digest):
            size = self.directory.sizes.get(digest)
            if size is None:
                return False
            try:
                await self.directory.read(ImageBlob(digest=digest, size=size))
            except (CorruptError, RuntimeFailedError) as error:
                if not is_damage(error):
                    log.warning("blob_not_verified", digest=digest, error=error.message)
                    return True
                log.warning("damaged_blob_dropped", digest=digest, error=error.message)
                await self.directory.remove(digest)
                self.changed.set()
                return False
            self._note_verified(digest)
            return True

    async def obtain(
        self,
        manager: Manager,
        image: ClusterImage,
        blob: ImageBlob,
        target: Path | None,
        consume: Consume,
    ) -> None:
        """Give a blob to this node's image store, as a hard link; a damaged one is replaced first.

        Without a `target`, only `consume` gets it. Of a compressed blob, `target` is a plain copy.

        Raises:
            UnavailableError: this manager has no intact copy, and no node has sent one.
        """
        source = self.directory.path(blob.digest)

        async def read() -> None:
            if target is not None:
                await in_blob_thread(lambda _: target.unlink(missing_ok=True), target.parent)
            if target is None or blob.digest in self.directory.compressed:
                await self.directory.read(blob, consume, target)
            else:
                await in_blob_thread(lambda _: link_or_copy(source, target), target.parent)
                await read_file(target, blob, consume)

        for _ in range(2):
            with self.directory.lease([blob.digest]):
                await self.ensure(manager, image, blob)
                try:
                    await read()
                except CorruptError, RuntimeFailedError:
                    if await self.verify(blob.digest):
                        raise
                else:
                    return
        raise UnavailableError(f"this manager's disk keeps damaging the blob {blob.digest}")
