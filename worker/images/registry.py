"""Pulls images from registries and pushes them, by the program skopeo.

A pull first fetches the exact bytes of the manifest and of the configuration, and checks their
digests, which are the image's digest in the registry and its ID. Then it fetches only the layers
that this node does not have. If a pull is interrupted, its complete layers are kept for a day, for
the next attempt.

A push sends the original manifest of the image, if this node has all its blobs. Otherwise a
manifest is created once and stored, so that the same image always has the same digest.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from proto.errors import CorruptError, InvalidError, NotFoundError
from proto.ids import ImageID
from proto.objects import RegistryAuth
from proto.references import Reference, hex_of, parse_reference
from worker.images import manifests
from worker.images import state as states
from worker.images.api import Image, ProgressMessage, PushedManifest
from worker.images.compression import Hashing, decompressed, gzip_to
from worker.images.config import ImagePlatform, Parsed, digest_of, parse_config, parse_platform
from worker.images.content import Content, ProgressReporter, ProgressSink
from worker.images.disk import StoreDirectory
from worker.images.manifests import Descriptor, ImageManifest
from worker.images.removal import short_id
from worker.images.skopeo import Registry
from worker.images.state import Blob, ImageRecord, LayerRecord, StoreState
from worker.images.work import Watched

_POLL_SECONDS = 0.25
_DIR_VERSION = "Directory Transport Version: 1.1\n"
_COPYING = re.compile(r"Copying blob (?:sha256:)?([0-9a-f]{12})")


class _Found(msgspec.Struct, frozen=True, kw_only=True):
    """An image that was found in a registry.

    Attributes:
        top_digest: the digest to which the reference leads. It is that of an index if there are
            images for several platforms.
        exact: the reference with the digest of the image's own manifest.
    """

    top_digest: str
    exact: Reference
    manifest_bytes: bytes
    manifest: ImageManifest
    config: bytes
    parsed: Parsed


async def pull(
    content: Content,
    reference: Reference,
    *,
    auth: RegistryAuth | None,
    platform: str,
    host: ImagePlatform,
    progress: ProgressSink,
) -> Image:
    """Pull an image, and give it the name by which it was requested.

    Raises:
        NotFoundError: the registry does not have the image, or not for this platform.
        DeniedError: the registry does not accept the credentials.
        UnavailableError: the registry cannot be reached.
        InvalidError: the received data is damaged.
    """
    wanted = parse_platform(platform, host)
    async with content.scratch() as scratch:
        registry = Registry(reference, scratch, auth, content.disk.root, _retry_progress(progress))
        progress(
            ProgressMessage(
                status=f"Pulling from {reference.path}", id=reference.tag or reference.digest
            )
        )
        found = await _find(content, registry, reference, wanted, is_asked=bool(platform))
        before = states.find_image(content.state, reference.full())
        image_id = await _take(
            content, registry, reference, found, scratch=scratch, progress=progress
        )
    progress(ProgressMessage(status=f"Digest: {found.top_digest}"))
    is_new = before is None or before[0] != image_id
    what = "Downloaded newer image" if is_new else "Image is up to date"
    progress(ProgressMessage(status=f"Status: {what} for {reference.familiar}"))
    return content.image(image_id)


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
    async with content.scratch() as scratch:
        retried = _retry_progress(progress)
        registry = Registry(repository, scratch, auth, content.disk.root, retried)
        names = await registry.tags()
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
        source = await content.in_thread(
            lambda _: _laid_out(content.disk, image_id, record, scratch)
        )
        sink = _push_progress(record, progress)
        registry = Registry(reference, scratch, auth, content.disk.root, _retry_progress(progress))
        await registry.push(source, sink)
        size_bytes = (source / "manifest.json").stat().st_size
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


def nothing_tagged(reference: Reference) -> NotFoundError:
    """Return the error of a push for which no image here has the tag, in Docker's words."""
    return NotFoundError(
        "image",
        reference.familiar,
        f"An image does not exist locally with the tag: {reference.familiar_name}",
    )


def _retry_progress(progress: ProgressSink) -> Callable[[str, float], None]:
    return lambda reason, seconds: progress(
        ProgressMessage(status=f"Retrying in {seconds:g} seconds: {reason}")
    )


# Pull.


async def _find(
    content: Content,
    registry: Registry,
    reference: Reference,
    wanted: ImagePlatform,
    *,
    is_asked: bool,
) -> _Found:
    name = reference.familiar
    # The digest is enough, and skopeo refuses a reference with both a tag and a digest.
    source = reference.with_digest(reference.digest) if reference.digest else reference
    top = await registry.manifest(source)
    top_digest = digest_of(top)
    if reference.digest and top_digest != reference.digest:
        raise InvalidError(f"the registry sent a manifest that does not match {name}: {top_digest}")
    manifest, data, digest = manifests.parse_manifest(top, name), top, top_digest
    if manifest.is_index:
        entry = manifests.choose_platform(manifest.manifests or (), wanted, name)
        data = await registry.manifest(reference.with_digest(entry.digest))
        digest = digest_of(data)
        if digest != entry.digest:
            raise InvalidError(
                f"the registry sent a manifest that does not match {entry.digest}: {digest}"
            )
        manifest = manifests.parse_manifest(data, name)
    image = manifests.image_manifest(manifest, name)
    exact = reference.with_digest(digest)
    config = await _config(content, registry, exact, image.config.digest)
    parsed = parse_config(config, name)
    if is_asked and not wanted.runs(parsed.platform):
        raise NotFoundError(
            "image",
            name,
            f"image with reference {name} was found but its platform ({parsed.platform}) "
            f"does not match the specified platform ({wanted})",
        )
    if len(parsed.diff_ids) != len(image.layers):
        raise InvalidError(
            f"{name} is inconsistent: its manifest has {len(image.layers)} layers, but its "
            f"configuration lists {len(parsed.diff_ids)}"
        )
    return _Found(
        top_digest=top_digest,
        exact=exact,
        manifest_bytes=data,
        manifest=image,
        config=config,
        parsed=parsed,
    )


async def _config(content: Content, registry: Registry, exact: Reference, digest: str) -> bytes:
    """Return a configuration, from the registry only if this node does not have it."""
    try:
        config = content.disk.blob(digest).read_bytes()
    except FileNotFoundError:
        pass
    else:
        return config
    config = await registry.config(exact)
    if digest_of(config) != digest:
        raise InvalidError(
            f"the registry sent a configuration that does not match {digest}: {digest_of(config)}"
        )
    return config


async def _take(
    content: Content,
    registry: Registry,
    reference: Reference,
    found: _Found,
    *,
    scratch: Path,
    progress: ProgressSink,
) -> ImageID:
    parsed, layers = found.parsed, found.manifest.layers
    digests = [layer.digest for layer in layers]
    names = [reference.with_digest(found.top_digest)]
    if not reference.digest:
        names.append(reference)
    try:
        # The locks prevent two pulls from fetching the same layer at the same time.
        async with content.pinned([*parsed.diff_ids, *digests, parsed.id]):
            # The locks are separate for each registry, so that a slow one does not delay others.
            domain = reference.domain
            async with content.locked(f"blob {domain} {digest}" for digest in digests):
                layout = scratch / "layout"
                await _fetch(content, registry, found, layout, progress)
                for diff_id, layer in zip(parsed.diff_ids, layers, strict=True):
                    await _unpack(
                        content, diff_id, layer, layout=layout, scratch=scratch, progress=progress
                    )
            await content.add_image(
                parsed,
                found.config,
                names,
                manifest=(found.exact.digest, found.manifest_bytes),
                blobs=tuple(Blob(layer.digest, layer.size, layer.media_type) for layer in layers),
            )
    except InvalidError:
        # One of the layers is damaged, so the kept copies are removed and fetched again.
        await content.in_thread(lambda _: content.disk.drop_kept(digests))
        await content.collect()
        raise
    except BaseException:
        await content.collect()
        raise
    await content.in_thread(lambda _: content.disk.drop_kept(digests))
    return parsed.id


async def _fetch(
    content: Content, registry: Registry, found: _Found, layout: Path, progress: ProgressSink
) -> None:
    """Collect an image's blobs in a layout: link those that exist here, and fetch the others."""
    blobs = layout / "blobs" / "sha256"
    blobs.mkdir(parents=True)
    missing: list[Descriptor] = []
    for layer in {layer.digest: layer for layer in found.manifest.layers}.values():
        stored, kept = content.disk.blob(layer.digest), content.disk.kept_blob(layer.digest)
        if stored.exists():
            os.link(stored, blobs / stored.name)
            progress(ProgressMessage(status="Already exists", id=short_id(layer.digest)))
        elif kept.exists():
            os.link(kept, blobs / kept.name)
            progress(ProgressMessage(status="Download complete", id=short_id(layer.digest)))
        else:
            missing.append(layer)
            progress(ProgressMessage(status="Pulling fs layer", id=short_id(layer.digest)))
    if not missing:
        return
    watcher = asyncio.create_task(_watch_fetch(content.disk, blobs, layout, missing, progress))
    sizes = [found.manifest.config.size, *(layer.size for layer in found.manifest.layers)]
    try:
        await registry.fetch_blobs(found.exact, layout, bytes_max=max(sizes))
    finally:
        for layer in missing:
            _keep(content.disk, blobs, layer)
        watcher.cancel()
        await asyncio.wait({watcher})
    for layer in missing:
        if not (blobs / hex_of(layer.digest)).exists():
            raise InvalidError(f"the registry did not send the layer {layer.digest}")


def _keep(disk: StoreDirectory, blobs: Path, layer: Descriptor) -> bool:
    """Keep a layer for later attempts if it is complete, which it is when it has its final name."""
    path = blobs / hex_of(layer.digest)
    try:
        if path.stat().st_size != layer.size:
            return False
        disk.keep(layer.digest, path)
    except FileNotFoundError:
        return False
    return True


async def _watch_fetch(
    disk: StoreDirectory,
    blobs: Path,
    layout: Path,
    missing: Sequence[Descriptor],
    progress: ProgressSink,
) -> None:
    """Report which blobs are complete, and the progress of the last one."""
    left = {hex_of(layer.digest): layer for layer in missing}
    while left:
        await asyncio.sleep(_POLL_SECONDS)
        for name in [name for name in left if _keep(disk, blobs, left[name])]:
            layer = left.pop(name)
            progress(ProgressMessage(status="Download complete", id=name[:12], total=layer.size))
        if len(left) == 1:
            # The names of unfinished files do not tell their layers. So the progress is known only
            # when one file and one layer are left.
            ((name, layer),) = left.items()
            current = _unfinished_bytes(layout)
            progress(
                ProgressMessage(
                    status="Downloading", id=name[:12], current=current, total=layer.size
                )
            )


def _unfinished_bytes(layout: Path) -> int:
    size = 0
    for part in layout.glob("oci-put-blob*"):
        with contextlib.suppress(FileNotFoundError):  # It has got its final name at this moment.
            size += part.stat().st_size
    return size


async def _unpack(
    content: Content,
    diff_id: str,
    layer: Descriptor,
    *,
    layout: Path,
    scratch: Path,
    progress: ProgressSink,
) -> None:
    fetched = layout / "blobs" / "sha256" / hex_of(layer.digest)
    label = short_id(layer.digest)
    is_new = diff_id not in content.state.layers
    if is_new:
        report = ProgressReporter(progress, "Extracting", label, layer.size)
        await content.ensure_layer(
            diff_id, fetched, scratch, blob_digest=layer.digest, report=report
        )
    if is_new or not content.disk.blob(layer.digest).exists():
        progress(ProgressMessage(status="Pull complete", id=label))
    # The existing layer may have been unpacked from another blob than this manifest's.
    await content.ensure_blob(diff_id, layer.digest, fetched)


# Push.


async def _with_manifest(
    content: Content, image_id: ImageID, scratch: Path, progress: ProgressSink
) -> ImageRecord:
    """Return the image's record with a manifest whose blobs all exist; create one if necessary."""
    record = content.state.images[image_id]
    digests = [record.manifest, *(blob.digest for blob in record.blobs)]
    if record.manifest and all(content.disk.blob(digest).exists() for digest in digests):
        return record
    for diff_id in dict.fromkeys(record.diff_ids):
        await _compress(content, diff_id, scratch, progress)
    layers = [content.state.layers[diff_id] for diff_id in record.diff_ids]
    blobs = tuple(
        Blob(layer.blob, layer.blob_bytes, manifests.DOCKER_LAYER_GZIP) for layer in layers
    )
    data = manifests.docker_manifest(
        Descriptor(media_type=manifests.DOCKER_CONFIG, digest=image_id, size=record.config_bytes),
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
        changed = msgspec.structs.replace(present, manifest=manifest, blobs=blobs)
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
        source = content.disk.blob(layer.blob)
        digest = await content.in_thread(lambda stop: _gzipped(source, target, diff_id, stop))
        packed = msgspec.structs.replace(
            layer, blob=digest, blob_bytes=target.stat().st_size, is_gzip=True
        )
        async with content.pinned([digest]):
            await content.ensure_blob(diff_id, digest, target)
            await content.commit(lambda state: _with_layer(state, diff_id, packed))


def _with_layer(state: StoreState, diff_id: str, layer: LayerRecord) -> StoreState:
    return msgspec.structs.replace(state, layers={**state.layers, diff_id: layer})


def _gzipped(source: Path, target: Path, diff_id: str, stop: threading.Event) -> str:
    """Compress a blob, and return the digest of the result."""
    with (
        source.open("rb") as file,
        decompressed(Watched(file, stop), f"the layer {diff_id}") as plain,
        target.open("xb") as out,
    ):
        reader = Hashing(plain)
        gzip_to(reader, out.write)
    if reader.digest != diff_id:
        raise CorruptError(
            str(source), 0, f"the layer has the digest {reader.digest}, not {diff_id}"
        )
    with target.open("rb") as file:
        packed = Hashing(Watched(file, stop))
        packed.drain()
    return packed.digest


def _laid_out(disk: StoreDirectory, image_id: ImageID, record: ImageRecord, scratch: Path) -> Path:
    """Create a directory that skopeo can push (`dir:`), with links to the image's blobs."""
    source = scratch / "image"
    source.mkdir()
    (source / "version").write_text(_DIR_VERSION)
    for digest in {image_id, *(blob.digest for blob in record.blobs)}:
        stored = disk.blob(digest)
        os.link(stored, source / stored.name)
    os.link(disk.blob(record.manifest), source / "manifest.json")
    return source


def _push_progress(record: ImageRecord, progress: ProgressSink) -> Callable[[str], None]:
    """Return a function that converts skopeo's output to progress messages."""
    blobs = {short_id(blob.digest): blob for blob in record.blobs}

    def on_line(line: str) -> None:
        match = _COPYING.search(line)
        blob = blobs.get(match[1]) if match is not None else None
        if blob is not None:
            progress(ProgressMessage(status="Pushing", id=short_id(blob.digest), total=blob.size))

    return on_line
