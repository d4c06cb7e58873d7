"""Finds the manifests and layers of an image: in the store, on a node, or in a registry."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from manager.control.specs.image_pinning import images_in
from manager.controllers.images.files import StoredFiles
from manager.scanning.inventory import TEXT_CHARACTERS_MAX, ImageInventory, Layer, replace
from manager.scanning.sources import RemoteImage
from manager.store import View
from proto.errors import InvalidError, NotFoundError
from proto.images.imagestore import Export
from proto.images.oci import Descriptor
from proto.images.platform import architecture_of, os_of
from proto.images.references import Reference, hex_of
from proto.images.scanning import Gap
from proto.objects import ClusterImage, ImageBlob
from proto.text import printable
from worker.diskspace import check_reserve
from worker.images.blobs.directory import link_or_copy
from worker.images.blobs.transfer import Downloader, Peer
from worker.images.blobs.verify import MANIFEST_BYTES_MAX, ignore, in_blob_thread
from worker.images.content import Content
from worker.images.formats import manifests
from worker.images.formats.config import parse_config
from worker.images.formats.manifests import ImageManifest
from worker.images.transfer import sources

PLATFORMS_MAX = 32
LAYERS_MAX = 1024
"""The limit for all platforms of an image together."""

Fetch = Callable[[Descriptor], Awaitable[Path]]


class Work(NamedTuple):
    """What one scan holds until it ends."""

    scratch: Path
    stack: AsyncExitStack


class Part(NamedTuple):
    """An image for one platform: its inventory without packages, and how to get its layers."""

    image: ImageInventory
    layers: Sequence[Descriptor]
    fetch: Fetch


Find = Callable[[Work], Awaitable[list[Part]]]


def _manifest(data: bytes, digest: str) -> ImageManifest:
    return manifests.image_manifest(manifests.parse_manifest(data, digest), digest)


def _part(digest: str, manifest: ImageManifest, config: bytes, fetch: Fetch) -> Part:
    parsed = parse_config(config, digest)
    steps = [entry.created_by for entry in parsed.history if not entry.empty_layer]
    if len(steps) != len(manifest.layers):
        steps = [""] * len(manifest.layers)
    layers = tuple(
        Layer(layer.digest, printable(step, TEXT_CHARACTERS_MAX))
        for layer, step in zip(manifest.layers, steps, strict=True)
    )
    platform = printable(str(parsed.platform), TEXT_CHARACTERS_MAX)
    return Part(ImageInventory(digest, platform, layers), manifest.layers, fetch)


def _check_platforms(count: int) -> None:
    if not count:
        raise InvalidError("it is an artifact, not a container image")
    if count > PLATFORMS_MAX:
        raise InvalidError(f"it has more than {PLATFORMS_MAX} platforms")


async def from_store(files: StoredFiles, view: View, digest: str, work: Work) -> list[Part]:
    """Return an image of the cluster's store, or all images of an index."""
    top = view.images.get(digest)
    if top is None:
        raise NotFoundError("image", digest, "it is no longer in the cluster's store")

    def blob_of(row: ClusterImage, wanted: Descriptor) -> ImageBlob:
        blob = next((blob for blob in row.blobs if blob.digest == wanted.digest), None)
        if blob is None:
            raise InvalidError(f"its layer {wanted.digest} is not in the cluster's store")
        return blob

    async def fetch(row: ClusterImage, layer: Descriptor) -> Path:
        return await work.stack.enter_async_context(files.opened(row, blob_of(row, layer)))

    rows, parts = images_in(view, top), []
    _check_platforms(len(rows))
    for row in rows:
        manifest = _manifest(await files.read(row, row.blobs[0]), row.id)
        config = await files.read(row, blob_of(row, manifest.config))
        parts.append(_part(row.id, manifest, config, partial(fetch, row)))
    return parts


async def from_node(source: Peer | Content, exported: Export, work: Work) -> list[Part]:
    """Return an image of another node, or of this one."""
    digest = exported.image.id

    async def fetch(blob: Descriptor) -> Path:
        target = work.scratch / hex_of(blob.digest)
        if isinstance(source, Peer):
            check_reserve(work.scratch.parent, blob.size)
            wanted = ImageBlob(digest=blob.digest, size=blob.size)
            await Downloader().download([source], digest, wanted, target, ignore)
        elif (own := source.disk.blob(blob.digest)).exists():
            await in_blob_thread(lambda _: link_or_copy(own, target), work.scratch)
        else:
            check_reserve(work.scratch.parent, blob.size)
            await source.copy_blob(blob.digest, target)
        return target

    manifest = _manifest(exported.manifest, digest)
    if manifest.config.size > MANIFEST_BYTES_MAX:
        raise InvalidError(f"its configuration is larger than {MANIFEST_BYTES_MAX >> 20} MiB")
    path = await fetch(manifest.config)
    config = await in_blob_thread(lambda _: path.read_bytes(), work.scratch)
    return [_part(digest, manifest, config, fetch)]


@contextlib.asynccontextmanager
async def open_remote(
    image: RemoteImage, reference: Reference, scratch: Path | None = None
) -> AsyncIterator[sources.Repository]:
    """Provide the repository of an image in an outside registry."""
    limits, has_host_access = sources.transfer_limits(), image.has_host_access
    async with sources.open_repository(
        reference, image.auth, limits, scratch=scratch, has_host_access=has_host_access
    ) as repository:
        yield repository


async def from_registry(
    image: RemoteImage, reference: Reference, data: bytes, platforms: Collection[str], work: Work
) -> list[Part]:
    """Return the image with the manifest `data`, or those of an index for some platforms."""
    top = manifests.parse_manifest(data, reference.familiar)
    if not top.is_index:
        return [await _remote_part(image, reference, data, work)]
    entries = {
        manifests.checked_digest(entry, reference.familiar): _platform_of(entry)
        for entry in top.manifests or ()
        if entry.platform is None or entry.platform.os != "unknown"
    }
    chosen = [digest for digest, name in entries.items() if not name or name in platforms]
    chosen = chosen or list(entries)
    _check_platforms(len(chosen))
    parts = [await _remote_part(image, reference.with_digest(row), None, work) for row in chosen]
    if others := sorted({name for digest, name in entries.items() if digest not in chosen}):
        subject = printable(", ".join(others), TEXT_CHARACTERS_MAX)
        gap = Gap(subject=subject, reason="no node of the cluster has this platform")
        parts[0] = parts[0]._replace(image=replace(parts[0].image, gaps=(gap,)))
    return parts


def _platform_of(entry: Descriptor) -> str:
    given = entry.platform
    return "" if given is None else f"{os_of(given.os)}/{architecture_of(given.architecture).name}"


async def _remote_part(
    image: RemoteImage, reference: Reference, data: bytes | None, work: Work
) -> Part:
    directory = work.scratch / hex_of(reference.digest)
    await in_blob_thread(lambda _: directory.mkdir(), work.scratch)
    repository = await work.stack.enter_async_context(open_remote(image, reference, directory))
    manifest = _manifest(data or await repository.manifest(reference), reference.digest)
    config = await repository.config(reference, manifest.config.digest)
    is_copied = False

    async def fetch(layer: Descriptor) -> Path:
        nonlocal is_copied
        check_reserve(work.scratch.parent, layer.size)
        if isinstance(repository, sources.SkopeoRepository) and not is_copied:
            check_reserve(work.scratch.parent, sum(blob.size for blob in manifest.layers))
            await repository.copy(reference, manifest, lambda _: directory / "none")
            is_copied = True
        target = directory / hex_of(layer.digest)
        await repository.download(layer, target, lambda _: None)
        return target

    return _part(reference.digest, manifest, config, fetch)
