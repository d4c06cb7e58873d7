"""Describes an image of this node for the cluster's store, and installs one from there."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

from proto.errors import InvalidError
from proto.ids import ImageID
from proto.images.imagestore import Export
from proto.images.oci import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, Descriptor
from proto.images.references import Reference, hex_of
from proto.objects import ClusterImage, ImageBlob
from worker.images.api import Image
from worker.images.blobs.verify import UNKNOWN_SIZE, Consume, ignore
from worker.images.content import Content, check_digests
from worker.images.disk import StoreDirectory
from worker.images.formats import manifests
from worker.images.formats.config import ImagePlatform, digest_of, parse_config
from worker.images.layers.compression import Hashing, decompressed
from worker.images.layers.tarsplit import LARGE_LAYER_BYTES_MIN, splitting
from worker.images.layers.unpack import LayerUnpacker, Unpacked
from worker.images.state import STORE, LayerRecord
from worker.images.transfer.pulling import INDEX_DEPTH_MAX
from worker.images.work import Reader

Obtain = Callable[[ImageBlob, Path, Consume], Awaitable[None]]
"""Creates a file with a verified blob, and lets a function read the blob meanwhile."""

ReadBlob = Callable[[ImageBlob, Consume], Awaitable[None]]
"""Lets a function read a blob, and verifies it, without creating a file."""

_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_PROVEN: WeakKeyDictionary[StoreDirectory, dict[str, str]] = WeakKeyDictionary()
_PROVEN_MAX = 1024


def _layer_type(content: Content, diff_id: str, layer: LayerRecord) -> str:
    if layer.is_gzip:
        return f"{OCI_LAYER}+gzip"
    if layer.blob != diff_id:
        with content.disk.blob(layer.blob).open("rb") as file:
            if file.read(len(_ZSTD_MAGIC)) == _ZSTD_MAGIC:
                return f"{OCI_LAYER}+zstd"
    return OCI_LAYER


async def export(content: Content, image: Image) -> Export:
    """Describe an image by an OCI manifest of the blobs that this node has, as they are."""
    state = content.whole
    config_bytes = dict(state.records())[image.id].config_bytes
    config = Descriptor(OCI_CONFIG, image.id, config_bytes)
    records = [(diff_id, state.layers[diff_id]) for diff_id in image.diff_ids]
    layers = await content.in_thread(
        lambda _: [
            Descriptor(_layer_type(content, diff_id, layer), layer.blob, layer.blob_bytes)
            for diff_id, layer in records
        ]
    )
    manifest = manifests.oci_manifest(config, layers)
    blobs = [ImageBlob(digest=digest_of(manifest), size=len(manifest))]
    blobs += [ImageBlob(digest=part.digest, size=part.size) for part in (config, *layers)]
    row = ClusterImage(
        id=blobs[0].digest,
        blobs=tuple(dict.fromkeys(blobs)),
        media_type=OCI_MANIFEST,
        image_id=image.id,
        os=image.os,
        architecture=image.architecture,
        variant=image.variant,
    )
    return Export(row, manifest)


async def all_of(works: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run several things at once; the first error cancels the others, and is raised as it is."""
    tasks = [asyncio.ensure_future(work) for work in works]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def install(
    content: Content,
    name: Reference,
    obtain: Obtain,
    platform: ImagePlatform | None = None,
    read: ReadBlob | None = None,
) -> Image:
    """Add the image whose manifest has the digest of `name`, without layers that are here already.

    Of an index, it adds the image for `platform`. With `read`, large uncompressed layers are
    kept only as their files and a split.

    Raises:
        InvalidError: the manifest, the configuration or a layer is not valid.
        SwarmError: `obtain` has failed.
    """
    what = name.familiar
    async with content.scratch() as scratch:

        async def document(blob: ImageBlob) -> bytes:
            path = scratch / hex_of(blob.digest)
            await obtain(blob, path, ignore)
            return await content.in_thread(lambda _: path.read_bytes())

        documents: dict[str, bytes] = {}
        digest = name.digest
        while True:
            documents[digest] = await document(ImageBlob(digest=digest, size=UNKNOWN_SIZE))
            manifest = manifests.parse_manifest(documents[digest], what)
            if not manifest.is_index or platform is None or len(documents) > INDEX_DEPTH_MAX:
                break
            entry = manifests.choose_platform(manifest.manifests or (), platform, what)
            digest = manifests.checked_digest(entry, what)
        parts = manifests.image_manifest(manifest, what)
        config = await document(_blob_of(parts.config))
        parsed = parse_config(config, what)
        if len(parsed.diff_ids) != len(parts.layers):
            raise InvalidError(
                f"the manifest and the configuration of {what} have different layers"
            )
        layers = dict(zip(parsed.diff_ids, map(_blob_of, parts.layers), strict=True))
        pins = [parsed.id, *documents, *layers, *(blob.digest for blob in layers.values())]
        try:
            async with content.pinned(pins):
                await all_of(
                    _install_layer(content, diff_id, blob, scratch, obtain, read=read)
                    for diff_id, blob in layers.items()
                )
                present = content.state.images.get(parsed.id)
                await content.add_image(
                    parsed,
                    config,
                    [name],
                    parent=ImageID("") if present is None else present.parent,
                    pulled_by=documents,
                    origin=STORE,
                )
        except BaseException:
            await content.collect()
            raise
    return content.image(parsed.id)


def _blob_of(descriptor: Descriptor) -> ImageBlob:
    return ImageBlob(digest=descriptor.digest, size=descriptor.size)


async def _install_layer(
    content: Content,
    diff_id: str,
    blob: ImageBlob,
    scratch: Path,
    obtain: Obtain,
    *,
    read: ReadBlob | None,
) -> None:
    """Unpack a layer while its blob arrives."""
    what, results = f"the layer {diff_id}", []
    file, directory = scratch / f"blob-{hex_of(diff_id)}", scratch / f"layer-{hex_of(diff_id)}"

    def unpack(source: Reader) -> None:
        if directory.exists():
            content.disk.clear([directory])  # An earlier source has failed.
        directory.mkdir()
        if blob.digest == diff_id:  # It is not compressed, and its digest is being checked.
            with LayerUnpacker(directory, what) as unpacker:
                results.append((diff_id, blob.size, unpacker.unpack(source)))
            return
        with decompressed(source, what) as plain, LayerUnpacker(directory, what) as unpacker:
            tar = Hashing(plain)
            size_bytes = unpacker.unpack(tar)
            tar.drain()
        results.append((tar.digest, tar.count, size_bytes))

    async with content.locked([f"layer {diff_id}"]):
        if (present := content.state.layers.get(diff_id)) is not None:
            if present.blob != blob.digest:
                await _prove_layer(content, diff_id, blob, file, obtain)
            return
        is_splittable = blob.digest == diff_id and blob.size >= LARGE_LAYER_BYTES_MIN
        if read and is_splittable and await _install_split(content, blob, directory, file, read):
            return
        await obtain(blob, file, unpack)
        found, tar_bytes, size_bytes = results[-1]
        unpacked = Unpacked(
            blob_digest=blob.digest, diff_id=found, tar_bytes=tar_bytes, size_bytes=size_bytes
        )
        check_digests(unpacked, diff_id, blob.digest)
        await content.install_layer(unpacked, directory, file)


async def _install_split(
    content: Content, blob: ImageBlob, directory: Path, split: Path, read: ReadBlob
) -> bool:
    """Install a layer without its blob; return False if its files could not reproduce that."""
    size_bytes: int | None = None

    def unpack(source: Reader) -> None:
        nonlocal size_bytes
        content.disk.clear([directory])  # An earlier source may have failed.
        directory.mkdir()
        with (
            splitting(source, split) as splitter,
            LayerUnpacker(directory, f"the layer {blob.digest}") as unpacker,
        ):
            unpacker.on_content = splitter.omit_file
            found = unpacker.unpack(splitter)
            size_bytes = None if unpacker.has_replaced else found

    await read(blob, unpack)
    if size_bytes is None:
        return False
    unpacked = Unpacked(
        blob_digest=blob.digest, diff_id=blob.digest, tar_bytes=blob.size, size_bytes=size_bytes
    )
    await content.install_layer(unpacked, directory, split, is_split=True)
    return True


async def _prove_layer(
    content: Content, diff_id: str, blob: ImageBlob, file: Path, obtain: Obtain
) -> None:
    """Check that a blob is a layer which this node has from another blob.

    Whoever pushes an image could otherwise name the layer of somebody else's, and get its files.
    """
    proven = _PROVEN.setdefault(content.disk, {})
    found: list[str] = []

    def read(source: Reader) -> None:
        with decompressed(source, f"the layer {diff_id}") as plain:
            tar = Hashing(plain)
            tar.drain()
        found.append(tar.digest)

    if proven.get(blob.digest) != diff_id:
        await obtain(blob, file, read)
        if found[-1] != diff_id:
            raise InvalidError(f"the blob {blob.digest} is not the layer {diff_id}")
        proven[blob.digest] = diff_id
        if len(proven) > _PROVEN_MAX:
            del proven[next(iter(proven))]
