"""Copies an image from its registry into the cluster's store, on the leader.

Each part of a cached image is a row of the kind `DATA`. Its first blob only names the image, so
that its ID is not the digest of a manifest, and no name of the store or the registry leads to it.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import msgspec

from manager.control.storage.cache import proven_blob
from manager.controllers.images.files import StoredFiles
from manager.controllers.images.publisher import replicate
from manager.store.images.bucket import active_storage, generation_of
from proto.errors import InvalidError, UnavailableError
from proto.images.oci import DOCKER_LIST, OCI_INDEX, Descriptor, Manifest
from proto.images.references import Reference
from proto.objects import ClusterImage, ImageBlob
from proto.objects.images import DATA
from worker.diskspace import check_reserve
from worker.images.blobs.exchange import all_of
from worker.images.distribution.client import RepositoryClient
from worker.images.formats import manifests
from worker.images.formats.config import ImagePlatform, digest_of, parse_config
from worker.images.transfer.pulling import DOWNLOADS_MAX, INDEX_DEPTH_MAX

if TYPE_CHECKING:
    from manager.controllers.host import Manager

_RECEIVED_MAX = 4096
_PUBLIC = ""
_INDEX_TYPES = frozenset({OCI_INDEX, DOCKER_LIST})


class Received:
    """The layers that registries have sent lately, whose images may not be recorded yet."""

    def __init__(self) -> None:
        """Begin without layers."""
        self._known: dict[tuple[str, str], ImageBlob] = {}
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    def lock(self, domain: str, digest: str) -> asyncio.Lock:
        """Return the lock of whoever downloads a layer. A slow registry delays no other."""
        return self._locks.setdefault((domain, digest), asyncio.Lock())

    def slot(self, domain: str) -> asyncio.Semaphore:
        """Return the limit of the downloads from a registry."""
        return self._slots.setdefault(domain, asyncio.Semaphore(2 * DOWNLOADS_MAX))

    def find(self, repository: str, digest: str) -> ImageBlob | None:
        """Return a layer that this repository or a public one has sent."""
        return self._known.get((repository, digest)) or self._known.get((_PUBLIC, digest))

    def add(self, repository: str, blob: ImageBlob, *, is_public: bool) -> None:
        """Note that a repository has sent a layer."""
        self._known[_PUBLIC if is_public else repository, blob.digest] = blob
        if len(self._known) > _RECEIVED_MAX:
            del self._known[next(iter(self._known))]


class Fill:
    """The steps for one image or index, whose registry has admitted the caller."""

    def __init__(
        self,
        manager: Manager,
        files: StoredFiles,
        received: Received,
        name: Reference,
        registry: RepositoryClient | None,
    ) -> None:
        """Read the image with the digest of `name`; without `registry`, only what is cached."""
        self._manager = manager
        self._files = files
        self._received = received
        self._name = name
        self._registry = registry
        self.documents: dict[str, bytes] = {}

    def _source(self) -> RepositoryClient:
        if self._registry is None:
            raise UnavailableError(f"the cache lacks a part of {self._name.familiar}")
        return self._registry

    async def _document(self, digest: str, *, is_config: bool = False) -> bytes:
        if digest not in self.documents:
            self.documents[digest] = await self._read(digest, is_config=is_config)
        return self.documents[digest]

    async def _read(self, digest: str, *, is_config: bool) -> bytes:
        known = proven_blob(self._manager.store.view(), self._name.name, digest)
        if known is not None:
            with contextlib.suppress(UnavailableError):  # The registry has it too.
                return await self._files.read(*known)
        if is_config:
            return await self._source().config(self._name, digest)
        return await self._source().manifest(self._name.with_digest(digest))

    async def _manifest(self, digest: str) -> Manifest:
        return manifests.parse_manifest(await self._document(digest), self._name.familiar)

    async def choose(self, platform: ImagePlatform) -> str:
        """Return the digest of the manifest for a platform."""
        digest, what = self._name.digest, self._name.familiar
        for _ in range(INDEX_DEPTH_MAX + 1):
            manifest = await self._manifest(digest)
            if not manifest.is_index:
                return digest
            entry = manifests.choose_platform(manifest.manifests or (), platform, what)
            digest = manifests.checked_digest(entry, what)
            if (entry.media_type or OCI_INDEX) not in _INDEX_TYPES:
                return digest  # Whoever stores it reads it, so that it is requested once.
        raise InvalidError(f"the indexes of {what} are nested more than {INDEX_DEPTH_MAX} deep")

    async def store(self, key: str, *, is_public: bool) -> ClusterImage:
        """Store the image with the manifest `key`, or for "" the documents that describe the name.

        The result is durable and has a lease.
        """
        what, directory = self._name.familiar, self._files.directory
        manifest, platform = await self._manifest(key or self._name.digest), ImagePlatform("", "")
        layers: list[Descriptor] = []
        if key or not manifest.is_index:
            image = manifests.image_manifest(manifest, what)
            config = await self._document(image.config.digest, is_config=True)
            platform = parse_config(config, what).platform
            layers = list({layer.digest: layer for layer in image.layers}.values()) if key else []
        label = msgspec.json.encode({"cached": self._name.full(), "part": key})
        documents = {digest_of(label): label, **self.documents}
        blobs = {digest: ImageBlob(digest=digest, size=len(d)) for digest, d in documents.items()}

        async def add(layer: Descriptor) -> None:
            blobs[layer.digest] = await self._layer(layer, is_public=is_public)

        digests = list(dict.fromkeys([*documents, *(layer.digest for layer in layers)]))
        with directory.lease(digests):
            for digest, data in documents.items():
                await self._files.add_bytes(blobs[digest], data)
            await all_of(map(add, layers))
            row = ClusterImage(
                id=digests[0],
                blobs=tuple(blobs[digest] for digest in digests),
                kind=DATA,
                name=self._name.familiar_name,
                os=platform.os,
                architecture=platform.architecture,
                variant=platform.variant,
            )
            await replicate(self._manager, self._files.peers, row, self._files.copies)
        return row

    async def _layer(self, layer: Descriptor, *, is_public: bool) -> ImageBlob:
        domain, directory = self._name.domain, self._files.directory
        async with self._received.lock(domain, layer.digest):
            blob = await self._stored(layer.digest)
            if blob is not None:
                return blob
            async with self._received.slot(domain), directory.temporary() as file:
                # A manifest may state no size, so the disk is also watched during the download.
                with self._files.copies.receiving(ImageBlob(digest="", size=max(0, layer.size))):
                    await self._source().download(layer, file, lambda _: check_reserve(file.parent))
                blob = ImageBlob(digest=layer.digest, size=file.stat().st_size)
                await self._files.add(blob, file)
            self._received.add(self._name.name, blob, is_public=is_public)
            return blob

    async def _stored(self, digest: str) -> ImageBlob | None:
        """Return a layer that needs no download; it is then on this disk, or in the bucket."""
        view, repository = self._manager.store.view(), self._name.name
        blob = self._received.find(repository, digest)
        if blob is not None and self._files.directory.has(blob):
            return blob
        known = proven_blob(view, repository, digest)
        if known is None:
            return None
        if active_storage(view) is None or generation_of(view, digest) <= 0:
            try:
                await self._files.copies.ensure(self._manager, *known)
            except UnavailableError:
                return None
        return known[1]
