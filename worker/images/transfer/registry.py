"""The store's transfers to and from registries: pulls (see `pulling`), and pushes.

A push sends the original manifest of the image, if this node has all its blobs. Otherwise a
manifest is created once and stored, so that the same image always has the same digest.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path

import msgspec

from disk import jobthread
from proto.errors import CorruptError, InvalidError, NotFoundError
from proto.ids import ImageID
from proto.images.oci import DOCKER_CONFIG, DOCKER_LAYER_GZIP, Descriptor
from proto.images.references import Reference, hex_of, parse_reference
from proto.objects import RegistryAuth
from worker.images import state as states
from worker.images.api import Image, ProgressMessage, PushedManifest, TagCheck
from worker.images.content import Content, ProgressSink, retry_progress
from worker.images.disk import StoreDirectory
from worker.images.formats import manifests
from worker.images.formats.config import ImagePlatform, digest_of
from worker.images.layers.compression import Hashing, decompressed, gzip_to
from worker.images.removal import short_id
from worker.images.state import Blob, ImageRecord, LayerRecord, StoreState
from worker.images.transfer.pull_through import PullCache
from worker.images.work import Watched


async def pull(
    content: Content,
    reference: Reference,
    *,
    auth: RegistryAuth | None,
    platform: str,
    host: ImagePlatform,
    progress: ProgressSink,
    check: TagCheck | None = None,
    cache: PullCache | None = None,
) -> Image:
    """Pull an image, and give it the name by which it was requested.

    Raises:
        NotFoundError: the registry does not have the image, or not for this platform.
        DeniedError: the registry does not accept the credentials.
        UnavailableError: the registry cannot be reached.
        InvalidError: the received data is damaged.
    """
    from worker.images.transfer import pulling  # noqa: PLC0415 -- loaded on first use

    return await pulling.pull(
        content,
        reference,
        auth=auth,
        platform=platform,
        host=host,
        progress=progress,
        check=check,
        cache=cache,
    )


async def tags(
    content: Content, repository: Reference, *, auth: RegistryAuth | None, progress: ProgressSink
) -> list[Reference]:
    """List what a repository has in its registry, each with its tag.

    Raises:
        NotFoundError: the registry has no such repository.
        DeniedError: the registry wants other credentials.
        UnavailableError: the registry cannot be reached.
        InvalidError: what it sent is damaged.
    """
    from worker.images.transfer import sources  # noqa: PLC0415 -- loaded on first use

    limits, on_retry = sources.transfer_limits(), retry_progress(progress)
    async with sources.open_repository(
        repository, auth, limits, on_retry=on_retry, has_host_access=content.access.has_host_access
    ) as source:
        names = await source.tags()
    if not names:
        name = repository.familiar
        raise NotFoundError("image", name, f"repository {name} has no tags")
    return [parse_reference(f"{repository.name}:{name}") for name in names]


async def push(
    content: Content,
    reference: Reference,
    *,
    auth: RegistryAuth | None,
    progress: ProgressSink,
) -> PushedManifest:
    """Push the image with the tag `reference`; return its manifest, as the registry has it.

    Raises:
        NotFoundError: no image of this node has this tag.
        DeniedError: the registry does not accept the credentials.
        UnavailableError: the registry cannot be reached.
    """
    if reference.digest:
        raise InvalidError(f"cannot push a digest reference ({reference.familiar}); push a tag")
    missing = nothing_tagged(reference)
    image_id = content.state.tags.get(reference.full())
    if image_id is None:
        raise missing
    progress(
        ProgressMessage(
            status=f"The push refers to repository [{reference.domain}/{reference.path}]"
        )
    )
    record = content.state.images[image_id]
    pins = [image_id, *record.diff_ids, record.manifest, *(blob.digest for blob in record.blobs)]
    async with content.pinned(pins), content.scratch() as scratch:
        if image_id not in content.state.images:
            raise missing
        record = await _with_manifest(content, image_id, scratch, progress)
        await _send(content, reference, image_id, record, scratch, auth=auth, progress=progress)
        size_bytes = (scratch / "image" / "manifest.json").stat().st_size
        for blob in record.blobs:
            # This message has no numbers: clients without progress bars show only such lines.
            progress(ProgressMessage(status="Pushed", id=short_id(blob.digest)))
    named = reference.with_digest(record.manifest)
    # If the tag was removed meanwhile, the digest is not added to the image.
    await content.commit(
        lambda state: (
            states.with_name(state, named, image_id)
            if state.tags.get(reference.full()) == image_id
            else state
        )
    )
    return PushedManifest(digest=record.manifest, size_bytes=size_bytes)


async def _send(
    content: Content,
    reference: Reference,
    image_id: ImageID,
    record: ImageRecord,
    scratch: Path,
    *,
    auth: RegistryAuth | None,
    progress: ProgressSink,
) -> None:
    from worker.images.distribution import hostconfig, upload  # noqa: PLC0415 -- the same
    from worker.images.transfer import sources  # noqa: PLC0415 -- loaded on first use

    sizes = {blob.digest: blob.size for blob in record.blobs}

    def report_upload(digest: str) -> None:
        if digest in sizes:
            progress(ProgressMessage(status="Pushing", id=short_id(digest), total=sizes[digest]))

    source = await content.in_thread(lambda _: _link_blobs(content.disk, image_id, record, scratch))
    rules = await jobthread.begin(hostconfig.read_rules)
    await upload.push(
        *(reference, rules, auth, sources.transfer_limits()),
        manifest=(source / "manifest.json").read_bytes(),
        blobs={digest: source / hex_of(digest) for digest in (image_id, *sizes)},
        on_blob=report_upload,
        on_retry=retry_progress(progress),
        mounts=_find_mounts(content.state, reference),
        has_host_access=content.access.has_host_access,
    )


def _find_mounts(state: StoreState, target: Reference) -> dict[str, str]:
    """Return, by digest, another repository of the target's registry that has had a layer."""
    mounts: dict[str, str] = {}
    for name, image_id in state.digests.items():
        known = parse_reference(name)
        if known.domain == target.domain and known.path != target.path:
            mounts |= {blob.digest: known.path for blob in state.images[image_id].blobs}
    return mounts


def nothing_tagged(reference: Reference) -> NotFoundError:
    """Return the error of a push for which no image here has the tag, in Docker's words."""
    return NotFoundError(
        "image",
        reference.familiar,
        f"An image does not exist locally with the tag: {reference.familiar_name}",
    )


async def _with_manifest(
    content: Content, image_id: ImageID, scratch: Path, progress: ProgressSink
) -> ImageRecord:
    """Return the image's record with a manifest whose blobs all exist; create one if necessary."""
    record = content.state.images[image_id]
    digests = [record.manifest, *(blob.digest for blob in record.blobs)]
    is_usable = record.manifest and not record.is_built
    if is_usable and all(content.disk.blob(digest).exists() for digest in digests):
        return record
    for diff_id in dict.fromkeys(record.diff_ids):
        await _compress(content, diff_id, scratch, progress)
    layers = [content.state.layers[diff_id] for diff_id in record.diff_ids]
    blobs = tuple(Blob(layer.blob, layer.blob_bytes, DOCKER_LAYER_GZIP) for layer in layers)
    data = manifests.docker_manifest(
        Descriptor(media_type=DOCKER_CONFIG, digest=image_id, size=record.config_bytes),
        [
            Descriptor(media_type=blob.media_type, digest=blob.digest, size=blob.size)
            for blob in blobs
        ],
    )
    manifest = digest_of(data)

    def change(state: StoreState) -> StoreState:
        present = state.images.get(image_id)
        if present is None:
            raise NotFoundError("image", image_id, f"No such image: {image_id}")
        changed = msgspec.structs.replace(present, manifest=manifest, blobs=blobs, is_built=False)
        return msgspec.structs.replace(state, images={**state.images, image_id: changed})

    await content.commit(change, documents={manifest: data})
    return content.state.images[image_id]


async def _compress(content: Content, diff_id: str, scratch: Path, progress: ProgressSink) -> None:
    """Replace a layer's uncompressed blob by a compressed one."""
    async with content.locked([f"layer {diff_id}"]):
        layer = content.state.layers[diff_id]
        if layer.is_gzip:
            return
        progress(ProgressMessage(status="Preparing", id=short_id(diff_id)))
        target = scratch / f"{short_id(diff_id)}.gz"
        digest = await content.in_thread(
            lambda stop: _gzipped(content.disk, layer, target, diff_id, stop)
        )
        packed = msgspec.structs.replace(
            layer, blob=digest, blob_bytes=target.stat().st_size, is_gzip=True
        )
        async with content.pinned([digest]):
            await content.ensure_blob(diff_id, digest, target)
            await content.commit(lambda state: _with_layer(state, diff_id, packed))


def _with_layer(state: StoreState, diff_id: str, layer: LayerRecord) -> StoreState:
    return msgspec.structs.replace(state, layers={**state.layers, diff_id: layer})


def _gzipped(
    disk: StoreDirectory, layer: LayerRecord, target: Path, diff_id: str, stop: threading.Event
) -> str:
    """Compress a blob, and return the digest of the result."""
    with (
        disk.reading(layer.blob, layer) as file,
        decompressed(Watched(file, stop), f"the layer {diff_id}") as plain,
        target.open("xb") as out,
    ):
        reader = Hashing(plain)
        gzip_to(reader, out.write)
    if reader.digest != diff_id:
        raise CorruptError(
            str(disk.blob(layer.blob)),
            0,
            f"the layer has the digest {reader.digest}, not {diff_id}",
        )
    with target.open("rb") as file:
        packed = Hashing(Watched(file, stop))
        packed.drain()
    return packed.digest


def _link_blobs(
    disk: StoreDirectory, image_id: ImageID, record: ImageRecord, scratch: Path
) -> Path:
    """Create a directory with links to the image's blobs, which outlast the image's removal."""
    source = scratch / "image"
    source.mkdir()
    for digest in {image_id, *(blob.digest for blob in record.blobs)}:
        stored = disk.blob(digest)
        os.link(stored, source / stored.name)
    os.link(disk.blob(record.manifest), source / "manifest.json")
    return source
