"""Collects the signatures of an image, from the cluster's store or from another registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

from engine.interfaces.storedblobs import StoredBlobs
from manager.scanning.sources import RemoteImage
from manager.store import View
from manager.store.images.repositories import find_manifest, referrers
from manager.trust.queries import unreadable
from proto.errors import InvalidError, SwarmError
from proto.images.oci import Descriptor
from proto.images.references import parse_tagged
from proto.images.signatures import layout
from proto.images.signatures.layout import MANIFEST_BYTES_MAX, SIGNATURE_BYTES_MAX, SIGNATURES_MAX
from proto.images.trust import Format, Signature
from proto.objects import ClusterImage, ImageBlob
from worker.images.distribution.attachments import Attachments, open_attachments
from worker.images.transfer import sources

CONNECT_SECONDS_MAX = 5.0
REGISTRY_SECONDS_MAX = 45.0
"""How long all requests to a registry for one image's digest or signatures may take."""


class Found(NamedTuple):
    """Signatures that nobody has verified; `error` says why there may be more."""

    signatures: tuple[Signature, ...] = ()
    error: str = ""


class Repository(Protocol):
    """Where signatures are read; see `Attachments`."""

    async def manifest(self, reference: str, bytes_max: int) -> bytes | None:
        """Return the manifest with a tag or digest."""

    async def blob(self, digest: str, bytes_max: int) -> bytes | None:
        """Return a blob of a manifest that was read."""

    def referrers(self, digest: str, bytes_max: int) -> AsyncIterator[bytes]:
        """Yield the pages of the list of referrers."""


class StoredRepository:
    """A repository of the cluster's store."""

    def __init__(self, view: View, files: StoredBlobs, name: str) -> None:
        """Read the repository `name` as it is in `view`."""
        self._view = view
        self._files = files
        self._name = name
        self._blobs: dict[str, tuple[ClusterImage, ImageBlob]] = {}

    async def manifest(self, reference: str, bytes_max: int) -> bytes | None:
        """Return the manifest with a tag or digest."""
        image = find_manifest(self._view, self._name, reference)
        if image is None:
            return None
        self._blobs = {blob.digest: (image, blob) for blob in image.blobs}
        return await self.blob(image.id, bytes_max)

    async def blob(self, digest: str, bytes_max: int) -> bytes | None:
        """Return a blob of the manifest that was read last."""
        found = self._blobs.get(digest)
        return (
            None if found is None or found[1].size > bytes_max else await self._files.read(*found)
        )

    async def referrers(self, digest: str, bytes_max: int) -> AsyncIterator[bytes]:
        """Yield the list of the referrers that are small enough for signatures, oldest first."""
        limit = min(bytes_max, SIGNATURE_BYTES_MAX)
        rows = sorted(referrers(self._view, self._name, digest), key=lambda row: row.created_at)
        yield layout.index_of(
            Descriptor(digest=row.id)
            for row in rows
            if all(blob.size <= limit for blob in row.blobs)
        )


async def signatures_in(repository: Repository, digest: str) -> Found:
    """Return what a repository has for a digest. An unreadable signature hides no other one."""
    signatures: list[Signature] = []
    errors: list[str] = []

    async def read(reference: str, form: Format) -> None:
        try:
            manifest = await repository.manifest(reference, MANIFEST_BYTES_MAX)
            for layer in layout.signature_layers(manifest or b"", form):
                blob = await repository.blob(layer.digest, SIGNATURE_BYTES_MAX)
                if blob is not None and (signature := layout.signature_in(layer, blob)):
                    signatures.append(signature)
        except InvalidError as error:  # After other errors, each further request would fail too.
            errors.append(error.message)

    try:
        await read(layout.signature_tag(digest), Format.TAG)
        bundles = await _bundles(repository, digest)
        if len(bundles) > SIGNATURES_MAX:
            errors.append(f"only {SIGNATURES_MAX} of its {len(bundles)} referrers were read")
        for bundle in bundles[-SIGNATURES_MAX:]:
            await read(bundle, Format.BUNDLE)
    except SwarmError as error:
        errors.insert(0, error.message)
    return Found(tuple(signatures), unreadable(errors[0]) if errors else "")


async def _bundles(repository: Repository, digest: str) -> list[str]:
    """Also read the fallback tag where the API exists: it may be older, or have been copied."""
    index = await repository.manifest(layout.referrers_tag(digest), MANIFEST_BYTES_MAX)
    entries = layout.entries_of(index or b"")
    async for page in repository.referrers(digest, MANIFEST_BYTES_MAX):
        entries += layout.entries_of(page)
    return list(dict.fromkeys(entry.digest for entry in entries if layout.may_be_bundle(entry)))


def open_remote(
    image: RemoteImage, *, for_push: bool = False
) -> AbstractAsyncContextManager[list[Attachments]]:
    """Provide an image's repository on each of its servers; see `open_attachments`."""
    return open_attachments(
        *(parse_tagged(image.name), image.auth, sources.quick_limits(CONNECT_SECONDS_MAX)),
        has_host_access=image.has_host_access,
        for_push=for_push,
    )


async def remote_signatures(image: RemoteImage, digest: str) -> AsyncGenerator[Found]:
    """Yield what each mirror and then the registry has for a digest."""
    async with open_remote(image) as repositories:
        for repository in repositories:
            yield await signatures_in(repository, digest)


async def all_remote_signatures(image: RemoteImage, digest: str) -> Found:
    """Return what a registry and its mirrors have for a digest, with the registry's error.

    Raises:
        SwarmError: the registry is blocked.
        TimeoutError: they take too long.
    """
    async with asyncio.timeout(REGISTRY_SECONDS_MAX):
        results = [found async for found in remote_signatures(image, digest)]
    distinct = dict.fromkeys(entry for found in results for entry in found.signatures)
    return Found(tuple(distinct), results[-1].error)


async def remote_digest(image: RemoteImage) -> str:
    """Return the digest to which a tag points for a pull.

    Raises:
        SwarmError: the registry cannot be asked, or lacks the tag.
    """
    async with sources.open_repository(
        *(parse_tagged(image.name), image.auth, sources.quick_limits(CONNECT_SECONDS_MAX)),
        has_host_access=image.has_host_access,
    ) as repository:
        return (await repository.resolve())[0]
