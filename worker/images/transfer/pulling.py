"""Pulls an image from a repository into the store.

A tag is resolved to a digest by a request that registries do not meter. Manifests, configurations
and layers are fetched only if this node lacks them. Layers are downloaded in parallel, and each is
unpacked as soon as it is complete. If a pull is interrupted, its complete layers are kept for a
day, for the next attempt. Content that is out of the caller's reach counts as lacking, unless the
registry names exactly the image that it has served before. This module is imported on first use,
as it loads the registry client.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Coroutine, Iterable
from contextlib import nullcontext
from pathlib import Path

import msgspec
import structlog

from proto.errors import InvalidError, NotFoundError, ResourceExhaustedError, SwarmError
from proto.ids import ImageID
from proto.images.imagecache import CacheRequest
from proto.images.oci import Descriptor
from proto.images.references import Reference, hex_of
from proto.objects import RegistryAuth
from worker.images import state as states
from worker.images.api import Image, ProgressMessage, TagCheck
from worker.images.content import Content, ProgressReporter, ProgressSink, retry_progress
from worker.images.distribution.client import DOCUMENT_BYTES_MAX
from worker.images.formats import manifests
from worker.images.formats.config import (
    ImagePlatform,
    Parsed,
    digest_of,
    parse_config,
    parse_platform,
    with_cpu_variant,
)
from worker.images.formats.manifests import ImageManifest
from worker.images.removal import short_id
from worker.images.state import Blob
from worker.images.transfer import sources
from worker.images.transfer.pull_through import PullCache
from worker.images.work import sentence_of, to_the_end

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: Docker's `max-concurrent-downloads`.
DOWNLOADS_MAX = 3
UNPACKS_MAX = 2
INDEX_DEPTH_MAX = 4
# The manifests of failed pulls stay in memory, so that further attempts are not metered.
_PENDING_MAX = 32
_PENDING_BYTES_MAX = 64 * 1024


class _Found(msgspec.Struct, frozen=True, kw_only=True):
    """An image that was found in a registry.

    Attributes:
        documents: the indexes that lead to the image and then its manifest, by digest.
        exact: the reference with the digest of the image's own manifest.
    """

    documents: dict[str, bytes]
    exact: Reference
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
    check: TagCheck | None = None,
    cache: PullCache | None = None,
) -> Image:
    """Pull an image, and give it the name by which it was requested; see `ImageStore.pull`."""
    wanted = parse_platform(platform, with_cpu_variant(host, _cpu_flags()))
    label = reference.tag or reference.digest
    before = states.find_image(content.state, reference.full())

    async def pull_from(repository: sources.Source, scratch: Path) -> tuple[str, ImageID]:
        progress(ProgressMessage(status=f"Pulling from {reference.path}", id=label))
        job = _Pull(content, repository, reference, scratch, progress)
        digest = await job.resolve(check)
        image_id = None if platform else job.unchanged(digest, wanted)
        if image_id is None:
            async with nullcontext() if check is None else check.download_slot:
                digest = await job.fetch_top(digest)
                found = await job.find(digest, wanted, is_asked=bool(platform))
                image_id = await job.take(digest, found, is_check=check is not None)
        return digest, image_id

    pulled = None
    if cache is not None and cache.takes(reference.domain):
        request = CacheRequest(
            reference=reference.full(),
            auth=auth,
            access=content.access,
            platform=str(wanted),
            is_check=check is not None,
        )
        try:
            async with content.scratch() as scratch:
                cached = await sources.cached_repository(cache, request, scratch)
                pulled = await pull_from(cached, scratch)
        except SwarmError as error:
            log.info("cache_not_used", image=reference.familiar, reason=error.message)
    if pulled is None:
        async with (
            content.scratch() as scratch,
            sources.open_repository(
                reference,
                auth,
                sources.transfer_limits(),
                scratch=scratch,
                on_retry=retry_progress(progress),
                has_host_access=content.access.has_host_access,
            ) as repository,
        ):
            pulled = await pull_from(repository, scratch)
    digest, image_id = pulled
    if not content.origin:  # The node may have had it already, for a task.
        await content.claim(image_id)
    progress(ProgressMessage(status=f"Digest: {digest}"))
    is_new = before is None or before[0] != image_id
    what = "Downloaded newer image" if is_new else "Image is up to date"
    progress(ProgressMessage(status=f"Status: {what} for {reference.familiar}"))
    return content.image(image_id)


class _Pull:
    """The steps of one pull."""

    def __init__(
        self,
        content: Content,
        repository: sources.Source,
        reference: Reference,
        scratch: Path,
        progress: ProgressSink,
    ) -> None:
        self._content = content
        self._repository = repository
        self._reference = reference
        self._scratch = scratch
        self._progress = progress
        self._fetched: dict[str, bytes] = {}
        self._proven = content.proven(reference.with_digest(reference.digest).full())
        self._downloads = asyncio.Semaphore(DOWNLOADS_MAX)
        self._unpacks = asyncio.Semaphore(UNPACKS_MAX)

    async def resolve(self, check: TagCheck | None) -> str:
        """Return the reference's digest. The registry is always asked, as it decides on access."""
        digest = self._reference.digest
        if digest and self._local(digest) is None:
            self._remember(digest, await self._repository.manifest(self._reference))
            return digest
        limits = None if check is None else sources.quick_limits(check.connect_seconds)
        digest, data = await self._repository.resolve(limits)
        self._proven = self._content.proven(self._reference.with_digest(digest).full())
        if data is not None:
            self._remember(digest, data)
        return digest

    def unchanged(self, digest: str, wanted: ImagePlatform) -> ImageID | None:
        """Return the image if the store has it already, under the same names."""
        state, reference = self._content.state, self._reference
        image_id = state.digests.get(reference.with_digest(digest).full())
        if image_id is None or not wanted.runs(self._content.parsed[image_id].platform):
            return None
        tag = reference.full()
        is_named = reference.digest or (
            state.tags.get(tag) == image_id and tag in state.pulled_tags
        )
        return image_id if is_named else None

    async def fetch_top(self, digest: str) -> str:
        """Fetch the document to which the reference leads, if necessary; return its digest."""
        reference = self._reference
        if self._local(digest) is not None:
            return digest
        try:
            data = await self._repository.manifest(reference.with_digest(digest))
        except NotFoundError:
            if reference.digest:
                raise
            # Some registries serve a manifest only by its tag, which Docker tolerates.
            data = await self._repository.manifest(reference)
        self._remember(digest_of(data), data)
        return digest_of(data)

    async def find(self, digest: str, wanted: ImagePlatform, *, is_asked: bool) -> _Found:
        """Read the manifest and the configuration of the image for a platform."""
        name = self._reference.familiar
        documents: dict[str, bytes] = {}
        for _ in range(INDEX_DEPTH_MAX + 1):
            exact = self._reference.with_digest(digest)
            data = self._local(digest) or await self._repository.manifest(exact)
            documents[digest] = data
            self._remember(digest, data)
            manifest = manifests.parse_manifest(data, name)
            if not manifest.is_index:
                break
            entry = manifests.choose_platform(manifest.manifests or (), wanted, name)
            digest = manifests.checked_digest(entry, name)
        else:
            raise InvalidError(f"the indexes of {name} are nested more than {INDEX_DEPTH_MAX} deep")
        image = manifests.image_manifest(manifest, name)
        config_digest = image.config.digest
        config = self._local(config_digest) or await self._repository.config(exact, config_digest)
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
            documents=documents, exact=exact, manifest=image, config=config, parsed=parsed
        )

    def _local(self, digest: str) -> bytes | None:
        """Return a document if this node has it."""
        known = self._fetched.get(digest) or self._content.pending_manifests.get(digest)
        if known is not None:
            return known
        if not self._may_take(digest):
            return None
        try:
            with self._content.disk.blob(digest).open("rb") as file:
                # The digest may be that of a layer.
                data = file.read(DOCUMENT_BYTES_MAX)
        except FileNotFoundError:
            return None
        return data if digest_of(data) == digest else None

    def _may_take(self, digest: str) -> bool:
        """Tell whether this node's copy of a blob, if there is one, saves its download."""
        return self._proven is None or digest in self._proven.blobs

    def _stored(self, digest: str) -> Path:
        """Return where this node's copy of a blob is; no file is there unless it may be taken."""
        return self._content.disk.blob(digest) if self._may_take(digest) else self._scratch / "none"

    def _remember(self, digest: str, data: bytes) -> None:
        self._fetched[digest] = data
        pending = self._content.pending_manifests
        if len(data) <= _PENDING_BYTES_MAX:
            pending[digest] = data
        if len(pending) > _PENDING_MAX:
            del pending[next(iter(pending))]

    async def take(self, top_digest: str, found: _Found, *, is_check: bool) -> ImageID:
        """Fetch and unpack the missing layers, and add the image to the store."""
        content, reference = self._content, self._reference
        parsed, layers = found.parsed, found.manifest.layers
        digests = [layer.digest for layer in layers]
        try:
            async with content.pinned([*parsed.diff_ids, *digests, parsed.id]):
                if isinstance(self._repository, sources.SkopeoRepository):
                    await self._repository.copy(found.exact, found.manifest, self._stored)
                pairs = zip(parsed.diff_ids, layers, strict=True)
                unique = {(diff_id, layer.digest): layer for diff_id, layer in pairs}
                await _all(self._layer(key[0], layer) for key, layer in unique.items())
                names = [reference.with_digest(top_digest)]
                # A check must not undo a `docker tag` or `load` that came during its download.
                state, tag = content.state, reference.full()
                is_inherited = tag not in state.tags and bool(content.whole.collections)
                is_wanted = not is_check or tag in state.pulled_tags or is_inherited
                if not reference.digest and is_wanted:
                    names.append(reference)
                await content.add_image(
                    parsed,
                    found.config,
                    names,
                    manifest=(found.exact.digest, found.documents[found.exact.digest]),
                    blobs=tuple(Blob(blob.digest, blob.size, blob.media_type) for blob in layers),
                    pulled_by=found.documents,
                )
        except InvalidError:
            # One of the layers is damaged, so the kept copies are removed and fetched again.
            await content.in_thread(lambda _: content.disk.drop_kept(digests))
            await content.collect()
            raise
        except BaseException:
            await content.collect()
            raise
        for digest in found.documents:
            content.pending_manifests.pop(digest, None)
        await content.in_thread(lambda _: content.disk.drop_kept(digests))
        return parsed.id

    async def _layer(self, diff_id: str, layer: Descriptor) -> None:
        content, label = self._content, short_id(layer.digest)
        # The lock keeps two pulls from fetching the same layer. Each registry has its own, so that
        # a slow one does not delay others.
        async with content.locked([f"blob {self._reference.domain} {layer.digest}"]):
            is_proven = self._proven is None or diff_id in self._proven.diff_ids
            if (
                is_proven
                and self._stored(layer.digest).exists()
                and diff_id in content.state.layers
            ):
                self._progress(ProgressMessage(status="Already exists", id=label))
                return
            file = self._scratch / hex_of(diff_id) / hex_of(layer.digest)
            await self._fetch(layer, file)
            async with self._unpacks:
                report = ProgressReporter(self._progress, "Extracting", label, layer.size)
                await content.ensure_layer(
                    diff_id,
                    file,
                    self._scratch,
                    blob_digest=layer.digest,
                    report=report,
                    is_proven=is_proven,
                )
                # The existing layer may have been unpacked from another blob than this manifest's.
                await content.ensure_blob(diff_id, layer.digest, file)
        self._progress(ProgressMessage(status="Pull complete", id=label))

    async def _fetch(self, layer: Descriptor, file: Path) -> None:
        """Put a layer's blob at `file`: by a link if it is on this node, or else by a download."""
        disk, label = self._content.disk, short_id(layer.digest)

        def link(_: object) -> bool:
            file.parent.mkdir(exist_ok=True)
            copies = (disk.blob(layer.digest), disk.kept_blob(layer.digest))
            for path in copies if self._may_take(layer.digest) else ():
                try:
                    os.link(path, file)
                except FileNotFoundError:
                    continue
                return True
            return False

        if not await self._content.in_thread(link):
            self._progress(ProgressMessage(status="Pulling fs layer", id=label))
            report = ProgressReporter(self._progress, "Downloading", label, layer.size)
            async with self._downloads:
                try:
                    await self._repository.download(layer, file, report)
                except ResourceExhaustedError as error:
                    # The client knows only the file's directory, which is gone when users look.
                    raise sentence_of(OSError(errno.ENOSPC, ""), disk.root) from error
            await self._content.in_thread(lambda _: disk.keep(layer.digest, file))
        self._progress(ProgressMessage(status="Download complete", id=label))


async def _all(jobs: Iterable[Coroutine[object, object, None]]) -> None:
    """Run the jobs of all layers, lowest first, and raise the first error when all have ended.

    After an error the higher layers are cancelled. The lower ones are completed, to be kept.
    """
    tasks = [asyncio.create_task(job) for job in jobs]

    def cancel_higher(done: asyncio.Task[None]) -> None:
        if not done.cancelled() and done.exception() is not None:
            for task in tasks[tasks.index(done) + 1 :]:
                task.cancel()

    async def end() -> None:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    for task in tasks:
        task.add_done_callback(cancel_higher)
    try:
        for task in tasks:
            await task
    finally:
        await to_the_end(end())


def _cpu_flags() -> frozenset[str]:
    """Return the features of an x86 processor; none for other processors."""
    with Path("/proc/cpuinfo").open() as lines:
        return frozenset(next((line for line in lines if line.startswith("flags")), "").split())
