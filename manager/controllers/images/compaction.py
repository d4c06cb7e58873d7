"""Compresses a manager's copies of uncompressed layers, in the background.

A built layer is one file with three names: in the store, in the node's images and in the build
cache. All three give it up, or the compressed copy would only add to the disk's use.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

import structlog

from manager.controllers.images.copies import Copies
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, Result
from manager.store import Store, View
from manager.store.images.bucket import images_with, storage_of
from proto.objects import ImageBlob
from proto.system.waiting import until_first
from worker.build.cache.archives import replace_archives
from worker.diskspace import spare_bytes
from worker.images.blobs.encoding import is_compressible
from worker.images.blobs.verify import in_blob_thread
from worker.images.content import Content
from worker.images.layers.tarsplit import LARGE_LAYER_BYTES_MIN

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ROUND_SECONDS = 5.0
RETRY_SECONDS = 600.0


def is_due(view: View, digest: str) -> bool:
    """Tell whether a blob is a layer to compress now: no build or push is waiting for it."""
    if storage_of(view) is not None:
        return False
    images = list(images_with(view, digest))
    return bool(images) and not any(image.kind or image.leased_until for image in images)


class Compaction:
    """Compresses one blob at a time."""

    def __init__(self, copies: Copies, content: Content, build_cache: Path) -> None:
        """Keep the parts; `content` is the node's own image store."""
        self._copies = copies
        self._directory = copies.directory
        self._content = content
        self._build_cache = build_cache
        self._plain: dict[str, ImageBlob] = {}
        self._due: set[str] = set()
        self._incompressible: set[str] = set()

    async def run(self, store: Store) -> None:
        """Work until cancelled."""
        retry = Retry("blob_not_compressed", RETRY_SECONDS)
        blobs = WorkQueue[str](partial(self._compact_if_due, store), retry, runs_max=1)
        loop = Reconciler(partial(self._queue_blobs, store, blobs), retry)
        await until_first(loop.run(delay_seconds=ROUND_SECONDS), blobs.run())

    async def _queue_blobs(self, store: Store, blobs: WorkQueue[str]) -> Result:
        self._plain = {
            digest: ImageBlob(digest=digest, size=size)
            for digest, size in self._directory.sizes.items()
            if size >= LARGE_LAYER_BYTES_MIN and digest not in self._directory.compressed
        }
        self._incompressible.intersection_update(self._plain)
        due = {key for key in self._plain if is_due(store.view(), key)} - self._incompressible
        # A new image's tasks come first: a blob waits for a whole round after it is due.
        blobs.set_keys(dict.fromkeys(sorted(due & self._due)))
        self._due = due
        return ROUND_SECONDS

    async def _compact_if_due(self, store: Store, digest: str) -> Result:
        is_plain = digest in self._plain and digest not in self._directory.compressed
        if is_plain and is_due(store.view(), digest):
            await self.compact(self._plain[digest])
        return DONE

    async def compact(self, blob: ImageBlob) -> None:
        """Compress a blob, unless it is in use, would not shrink, or the disk has no room."""
        directory, path = self._directory, self._directory.path(blob.digest)
        if blob.digest in directory.leased or not directory.has(blob):
            return
        if not await in_blob_thread(lambda _: is_compressible(path), directory.root):
            self._incompressible.add(blob.digest)
            return
        if spare_bytes(directory.root) < blob.size:
            return
        plain = await in_blob_thread(lambda _: path.stat(), directory.root)
        await self._content.split_layer(blob.digest)
        with self._copies.receiving(blob):
            if not await directory.compress(blob):
                return
        compressed = directory.compressed_path(blob)
        async with directory.temporary() as link:
            await in_blob_thread(
                lambda _: replace_archives(self._build_cache, plain, compressed, link),
                self._build_cache,
            )
        log.info("blob_compressed", digest=blob.digest, size_bytes=blob.size)
