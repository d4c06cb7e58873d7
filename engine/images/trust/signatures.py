"""The handlers that give clients an image's signatures, and push new ones to other registries.

Clients sign and verify. They push to the cluster's own registry by `/v2`, like any other client.
"""

from __future__ import annotations

import asyncio

from aiohttp import web

from engine.gate.rights import rights_of
from engine.http.requests import (
    BACKEND,
    CLOCK,
    FRESHNESS,
    body_decoder,
    json_response,
    registry_auth,
)
from engine.images.imageaccess import reading_access
from engine.images.trust import reading
from engine.images.trust.reading import REGISTRY_SECONDS_MAX, StoredRepository
from manager.access.rights import denial
from manager.control.images.access import USE
from manager.control.specs.image_pinning import find_image
from manager.scanning.sources import RemoteImage
from manager.store import View
from manager.store.images.repositories import collections_with, find_manifest, split_name
from proto.errors import InvalidError, NotFoundError, SwarmError, UnavailableError, with_message
from proto.images.oci import OCI_INDEX, OCI_MANIFEST, Descriptor
from proto.images.references import has_host, is_digest, parse_tagged
from proto.images.signatures import layout
from proto.images.signatures.keys import load_public_keys
from proto.images.signatures.layout import MANIFEST_BYTES_MAX
from proto.images.signatures.payloads import signed_formats
from proto.images.trust import Format, NewSignatures, SignedImage
from proto.objects import ClusterImage
from worker.images.distribution.attachments import Attachments
from worker.images.formats.manifests import parse_manifest

_PULL, _INSPECT = "repo.pull", "registry.inspect"


def _remote(request: web.Request) -> RemoteImage:
    name = request.query.get("image", "")
    digest = parse_tagged(name).digest
    if digest and not is_digest(digest):
        raise InvalidError(f"cannot sign or verify {name}: only digests with sha256 are supported")
    return RemoteImage(name, registry_auth(request), reading_access(request, USE).has_host_access)


def _too_slow(image: RemoteImage) -> UnavailableError:
    domain = parse_tagged(image.name).domain
    return UnavailableError(
        f"the registry {domain} did not respond within {REGISTRY_SECONDS_MAX:.0f} s"
    )


async def list_all(request: web.Request) -> web.StreamResponse:
    """Describe an image with its signatures."""
    image, backend = _remote(request), request.app[BACKEND]
    if backend.is_manager:
        await request.app[FRESHNESS].is_fresh(backend)
        if (stored := await _in_store(request, backend.control().view(), image.name)) is not None:
            return json_response(stored)
    try:
        if not (rights := rights_of(request)).may_ask(_INSPECT):
            raise denial(rights.name, _INSPECT, "any collection, needed for other registries")
        return json_response(await _in_registry(image))
    except TimeoutError:
        raise _too_slow(image) from None
    except SwarmError as error:
        if has_host(image.name):
            raise
        message = f"{image.name} is not in the cluster's image store, and {error.message}"
        raise with_message(error, message) from None


def _stored_image(
    request: web.Request, view: View, name: str, repository: str, reference: str
) -> ClusterImage | None:
    """Find what the caller may pull. A user's built image must not pose as one of Docker Hub."""
    image, row = find_manifest(view, repository, reference), view.repositories.get(repository)
    if image is None:
        # A service may still use an image whose tag has moved on.
        return find_image(view, name, reading_access(request, _PULL))
    paths = collections_with(view, repository, image)
    is_public = row is not None and row.is_public
    if not is_public and not any(rights_of(request).allows(_PULL, path) for path in paths):
        return None
    if row is None and find_image(view, name, reading_access(request, _PULL)) is None:
        raise InvalidError(
            f"{name} is ambiguous: a user has given that name to an image in collection "
            f"{min(paths)}. Name that as {repository}@{image.id}, or Docker Hub's with docker.io/"
        )
    return image


async def _in_store(request: web.Request, view: View, name: str) -> SignedImage | None:
    parts = split_name(view, name)
    if parts is None:
        return None
    repository, tag, digest = parts
    image = _stored_image(request, view, name, repository, digest or tag)
    if image is None and has_host(name):
        message = f"{name} is not in the cluster's registry, or you may not pull it"
        raise NotFoundError("image", name, message)
    row = view.repositories.get(repository)
    if image is None and row is not None and rights_of(request).allows(_PULL, row.collection):
        message = (
            f"the repository {repository} has no tag or digest {digest or tag} on this manager; "
            "for Docker Hub's image, begin the name with docker.io/"
        )
        raise NotFoundError("image", name, message)
    if image is None:
        return None
    files = request.app[BACKEND].cluster_images.files
    found = await reading.signatures_in(StoredRepository(view, files, repository), image.id)
    return SignedImage(
        name=parse_tagged(name).name if has_host(name) else repository,
        repository=repository,
        digest=image.id,
        media_type=image.media_type,
        size=image.blobs[0].size,
        signatures=found.signatures,
        error=found.error,
    )


async def _subject(repositories: list[Attachments], name: str) -> Descriptor:
    """Describe an image's manifest; mirrors are asked only if the registry fails."""
    reference, errors = parse_tagged(name), []
    for repository in reversed(repositories):
        try:
            data = await repository.manifest(reference.digest or reference.tag, MANIFEST_BYTES_MAX)
        except SwarmError as error:
            errors.append(error)
            continue
        if data is None:
            raise NotFoundError("image", name, f"the registry {reference.domain} lacks {name}")
        parsed = parse_manifest(data, name)
        media_type = parsed.media_type or (OCI_INDEX if parsed.is_index else OCI_MANIFEST)
        return Descriptor(media_type, layout.digest_of(data), len(data))
    raise errors[0]


async def _in_registry(image: RemoteImage) -> SignedImage:
    async with asyncio.timeout(REGISTRY_SECONDS_MAX), reading.open_remote(image) as repositories:
        subject = await _subject(repositories, image.name)
    found = await reading.all_remote_signatures(image, subject.digest)
    return SignedImage(
        name=parse_tagged(image.name).name,
        repository="",
        digest=subject.digest,
        media_type=subject.media_type,
        size=subject.size,
        signatures=found.signatures,
        error=found.error,
    )


async def push(request: web.Request) -> web.StreamResponse:
    """Push signatures to an image's registry, with the caller's credentials."""
    image, asked = _remote(request), await body_decoder(NewSignatures)(request)
    digest = parse_tagged(image.name).digest
    key = load_public_keys(asked.public_key, "PublicKey")[0]
    if not digest or not 0 < len(asked.signatures) <= len(Format):
        raise InvalidError("specify the image by its digest, and one signature for each format")
    if len(signed_formats(key, asked.signatures, digest)) < len(asked.signatures):
        raise InvalidError(f"a signature is repeated, or is not by this key for {digest}")
    now = request.app[CLOCK].wall()
    try:
        async with (
            asyncio.timeout(REGISTRY_SECONDS_MAX),
            reading.open_remote(image, for_push=True) as repositories,
        ):
            registry, subject = repositories[0], await _subject(repositories, image.name)
            for signature in asked.signatures:
                if signature.format is Format.TAG:
                    tag = layout.signature_tag(digest)
                    present = await registry.manifest(tag, MANIFEST_BYTES_MAX)
                    upload = layout.tag_upload(signature, digest, present)
                else:
                    upload = layout.bundle_upload(signature, subject, key, now)
                await _push(registry, upload, digest)
    except TimeoutError:
        raise _too_slow(image) from None
    return web.Response(status=204)


async def _push(registry: Attachments, upload: layout.Upload, digest: str) -> None:
    for blob in upload.blobs:
        await registry.push_blob(blob)
    is_listed = await registry.push_manifest(upload.reference, upload.manifest, OCI_MANIFEST)
    if upload.entry is not None and not is_listed:
        tag = layout.referrers_tag(digest)
        present = await registry.manifest(tag, MANIFEST_BYTES_MAX)
        await registry.push_manifest(
            tag, layout.index_with(present, upload.entry, digest), OCI_INDEX
        )
