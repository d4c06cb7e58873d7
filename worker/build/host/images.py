"""What one build does with the node's image store: it leases layers, and adds an image.

A lease is a pin of the store's content. An image may be removed during a build; its layers stay
until the build has ended.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec

from proto.access.collections import ROOT
from proto.access.imageaccess import ImageAccess
from proto.errors import NotFoundError
from proto.images import references
from proto.images.oci import OCI_CONFIG, OCI_LAYER, Descriptor
from worker.build.messages import AddedImage, BaseImage, NewLayer
from worker.images import holdings
from worker.images import state as states
from worker.images.api import Image
from worker.images.blobs import exchange
from worker.images.content import Content
from worker.images.formats import manifests
from worker.images.formats.config import digest_of, parse_config
from worker.images.layers.compression import decompressed, is_gzip
from worker.images.layers.unpack import Unpacked
from worker.images.store import ImageStore
from worker.images.work import CHUNK_BYTES, Watched


class BuildImages:
    """The leases of one build.

    Attributes:
        store: the node's images, as the build may use them.
    """

    def __init__(self, store: ImageStore) -> None:
        """Begin without leases, and without rights."""
        self._all = store
        self._pins = AsyncExitStack()
        self.store = store.within(ImageAccess(collection=ROOT, subtrees=()))

    @property
    def _content(self) -> Content:
        return self.store.content

    def begin(self, access: ImageAccess, tags: Iterable[str]) -> None:
        """Take the rights of the build.

        Raises:
            ConflictError: one of its tags is taken.
        """
        self.store = self._all.within(access)
        for tag in tags:
            self.store.check_tag(references.parse_new_name(tag))

    async def close(self) -> None:
        """Release all layers, and remove those that no image has."""
        await self._pins.aclose()
        if states.collected(self._content.whole, ())[1].layers:
            await self._content.collect()

    async def lease_layers(self, diff_ids: Iterable[str]) -> dict[str, str]:
        """Lease layers; return the directories of those that the store has."""
        wanted = list(diff_ids)
        await self._pins.enter_async_context(self._content.pinned(wanted))
        layers = self._content.state.layers
        return {
            diff_id: str(self._content.disk.layer(layers[diff_id].directory))
            for diff_id in wanted
            if diff_id in layers
        }

    def find(self, reference: str, platform: str) -> Image | None:
        """Return the image with a name or a whole ID, if it is for this platform."""
        found = self._found(reference)
        is_id = references.is_digest(reference) or references.is_hex_id(reference)
        if found is None or (found.name is None and not is_id):
            return None
        return _for_platform(self.store, found.image_id, platform)

    def fetched(self, image_id: str, platform: str) -> Image | None:
        """Return an image that the cluster's store has given to this build, if it fits."""
        return _for_platform(self._all, image_id, platform)

    def _found(self, reference: str) -> holdings.Found | None:
        return holdings.find(self._content.whole, self._content.access, reference, for_use=True)

    def is_published(self, reference: str) -> bool:
        """Tell whether a tag of this node has entered the cluster's store since it was set."""
        found = self._found(reference)
        if found is None or found.name is None:
            return False
        return (
            found.name.full() in holdings.part(self._content.whole, found.collection).published_tags
        )

    async def has_digest(self, image: Image, digest: str) -> bool:
        """Tell whether an image is the one with a digest in the cluster's store."""
        if any(name.endswith(f"@{digest}") for name in image.repo_digests):
            return True
        await self.lease(image)
        return (await exchange.export(self._content, image)).image.id == digest

    async def lease(self, image: Image) -> BaseImage:
        """Lease an image.

        Raises:
            NotFoundError: it has just been removed.
        """
        directories = await self.lease_layers([image.id, *image.diff_ids])
        self._all.content.image(image.id)
        return BaseImage(
            id=image.id,
            config=self._content.disk.blob(image.id).read_bytes(),
            diff_ids=image.diff_ids,
            directories=tuple(directories[diff_id] for diff_id in image.diff_ids),
        )

    async def add_layer(self, layer: NewLayer) -> str:
        """Take a layer's files, unless the store has that layer; return its directory."""
        content, diff_id = self._content, layer.diff_id
        if _is_on_disk_of(Path(layer.blob), content.disk.scratch) and not is_gzip(Path(layer.blob)):
            async with content.locked([f"layer {diff_id}"]):
                if diff_id not in content.state.layers:
                    unpacked = Unpacked(
                        blob_digest=diff_id,
                        diff_id=diff_id,
                        tar_bytes=layer.tar_bytes,
                        size_bytes=layer.size_bytes,
                    )
                    await content.install_layer(unpacked, Path(layer.directory), Path(layer.blob))
        else:
            await self._copy_layer(layer)
        return str(content.disk.layer(content.state.layers[diff_id].directory))

    async def _copy_layer(self, layer: NewLayer) -> None:
        """Add a layer whose archive is compressed, or on another file system than the store."""

        def copy(stop: threading.Event) -> None:
            with (
                Path(layer.blob).open("rb") as file,
                decompressed(Watched(file, stop), "a cached layer") as plain,
                blob.open("wb") as target,
            ):
                while data := plain.read(CHUNK_BYTES):
                    target.write(data)

        async with self._content.scratch() as scratch:
            blob = scratch / "layer.tar"
            await self._content.in_thread(copy)
            await self._content.ensure_layer(
                layer.diff_id, blob, scratch, blob_digest=layer.diff_id
            )

    async def add_image(self, config: bytes, tags: Iterable[str], *, is_local: bool) -> AddedImage:
        """Add an image with an OCI manifest, or tag it if the store has it."""
        content = self._content
        parsed = parse_config(config, "the built image")
        names = [references.parse_new_name(tag) for tag in tags]
        await self.lease_layers([parsed.id])
        present = content.state.images.get(parsed.id)
        if present is not None and present.manifest and not present.is_hidden:
            # A tag that a local build sets no longer yields to the cluster's store.
            published = content.state.published_tags if is_local else ()
            full = [name.full() for name in names]
            if any(content.state.tags.get(tag) != parsed.id or tag in published for tag in full):
                await content.commit(
                    lambda state: (
                        states.with_image(state, parsed.id, present, names, origin=states.BUILD)
                        if parsed.id in state.images
                        else state
                    )
                )
            if not names:  # Its user knows it by its ID.
                await content.claim(parsed.id)
            if parsed.id in content.state.images:
                return AddedImage(id=parsed.id, digest=present.manifest)
        blobs = tuple(self._blob_of(diff_id) for diff_id in parsed.diff_ids)
        await self.lease_layers(blob.digest for blob in blobs)
        manifest = manifests.oci_manifest(
            Descriptor(media_type=OCI_CONFIG, digest=parsed.id, size=len(config)),
            [Descriptor(**msgspec.structs.asdict(blob)) for blob in blobs],
        )
        digest = digest_of(manifest)
        await content.add_image(
            parsed,
            config,
            names,
            manifest=(digest, manifest),
            blobs=blobs,
            is_built=True,
            origin=states.BUILD,
        )
        return AddedImage(id=parsed.id, digest=digest)

    def _blob_of(self, diff_id: str) -> states.Blob:
        layer = self._content.state.layers[diff_id]
        suffix = "" if layer.blob == diff_id else "+gzip" if layer.is_gzip else "+zstd"
        return states.Blob(layer.blob, layer.blob_bytes, OCI_LAYER + suffix)


def _for_platform(store: ImageStore, image_id: str, platform: str) -> Image | None:
    try:
        store.check_platform(image_id, platform)
    except NotFoundError:
        return None
    return store.resolve(image_id)


def _is_on_disk_of(file: Path, directory: Path) -> bool:
    """Tell whether a file can be renamed into a directory; two mounts of one disk forbid that."""
    try:
        # The kernel compares the mounts before it looks for the file.
        file.with_name("missing").rename(directory / "missing")
    except OSError as error:
        return error.errno != errno.EXDEV
    return True
