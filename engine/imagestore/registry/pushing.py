"""The requests that add a manifest to a repository, and that delete manifests, tags and blobs."""

from __future__ import annotations

import asyncio
import contextlib
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.gate.rights import rights_of
from engine.http.requests import attempt_of, backend_of, body_bytes
from engine.imagestore.registry import manifests
from engine.imagestore.registry.context import (
    Located,
    Readable,
    as_seen,
    checked_digest,
    files_in,
    name_in,
    readable,
    writable,
)
from engine.imagestore.registry.errors import coded, error_response
from engine.imagestore.registry.pulling import (
    DIGEST_HEADER,
    holding,
    unknown_blob,
    unknown_manifest,
)
from manager.control.registry.access import DELETE, no_such_repository, readable_collections
from manager.control.registry.contents import check_manifest
from manager.control.registry.deletion import delete_manifest, delete_tag
from manager.store import Transaction
from manager.store.images.repositories import collections_with
from proto.access.collections import ROOT
from proto.errors import InvalidError, NotFoundError
from proto.images.oci import Manifest
from proto.images.registry import RecordManifest, is_tag
from proto.objects import ClusterImage, UploadedBlob, content_id
from proto.text import printable
from worker.images.blobs.verify import MANIFEST_BYTES_MAX


async def put_manifest(request: web.Request) -> web.StreamResponse:
    """Store a manifest; respond when a majority of the managers has it with all its blobs."""
    to, reference = writable(request), request.match_info["reference"]
    tag, data, files = _tag_in(request, reference), await body_bytes(request), files_in(request)
    try:
        document = await asyncio.to_thread(manifests.parse, data)
    except InvalidError as error:
        raise coded(request, "MANIFEST_INVALID", error) from None
    image = manifests.row_of(data, document)
    if not tag and reference != image.id:
        message = f"the manifest's digest is {image.id}, not {reference}"
        raise coded(request, "DIGEST_INVALID", InvalidError(message))
    repository = as_seen(request, to.name)
    parts = _parts_of(request, repository, image, document)
    check_manifest(repository.view, to, image, tag)  # The leader decides; this saves the copying.
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(files.directory.lease(blob.digest for blob in image.blobs))
        for part in (part for part in parts if not part.image.is_in_bucket):
            try:
                await stack.enter_async_context(holding(request, part))
            except NotFoundError as error:
                raise coded(
                    request, "MANIFEST_BLOB_UNKNOWN", InvalidError(error.message)
                ) from error
        if manifests.may_be_image(document) and parts[0].blob.size <= MANIFEST_BYTES_MAX:
            config = await files.read(parts[0].image, parts[0].blob)
            image = await asyncio.to_thread(manifests.with_config, image, document, config)
        await files.add_bytes(image.blobs[0], data)
        collections = () if to.collection == ROOT else (to.collection,)
        await files.replicate(msgspec.structs.replace(image, name=to.name, collections=collections))
        # A revoked right must hold even if the copying has taken long.
        await files.tell_leader(RecordManifest(writable(request), image.id, tag))
    location = f"/v2/{request.match_info['name']}/manifests/{image.id}"
    headers = {"Location": location, DIGEST_HEADER: image.id}
    headers |= {"OCI-Subject": image.subject} if image.subject else {}
    return web.Response(status=HTTPStatus.CREATED, headers=headers)


def _tag_in(request: web.Request, reference: str) -> str:
    """Return the tag that a reference is; "" for a digest."""
    if ":" in reference:
        checked_digest(request, reference)
        return ""
    if not is_tag(reference):
        message = (
            f"invalid tag {printable(reference, 150)}: use up to 128 letters, digits and _ . -"
        )
        raise coded(request, "MANIFEST_INVALID", InvalidError(message))
    return reference


def _parts_of(
    request: web.Request, repository: Readable, image: ClusterImage, document: Manifest
) -> list[Located]:
    """Return the blobs of a new manifest. The repository must have all that it refers to."""

    def check(digest: str, size: int, found: int | None) -> None:
        if found is None:
            message = f"the manifest refers to {digest}, which {repository.name} does not have"
            raise coded(request, "MANIFEST_BLOB_UNKNOWN", InvalidError(message))
        if found != size:
            message = f"the manifest gives {digest} {size} bytes, but it has {found}"
            raise coded(request, "MANIFEST_INVALID", InvalidError(message))

    for entry in document.manifests or ():
        child = repository.manifest(entry.digest)
        if child is None and repository.blob(entry.digest) is not None:
            message = (
                f"the index lists the blob {entry.digest}, but may list only manifests: for "
                "BuildKit's cache, add image-manifest=true,oci-mediatypes=true to --cache-to"
            )
            raise coded(request, "MANIFEST_INVALID", InvalidError(message))
        check(entry.digest, entry.size, None if child is None else child.blobs[0].size)
    parts = []
    for blob in image.blobs[1:]:
        part = repository.blob(blob.digest)
        check(blob.digest, blob.size, None if part is None else part.blob.size)
        parts += [part] if part else []
    return parts


def _deletable(request: web.Request, tx: Transaction) -> Readable:
    name = name_in(request)
    collections = readable_collections(tx, rights_of(request), name)
    if not collections:
        raise no_such_repository(name)
    return Readable(tx, name, collections)


async def remove_manifest(request: web.Request) -> web.StreamResponse:
    """Delete a tag, or a manifest with all its tags."""
    reference, rights = request.match_info["reference"], rights_of(request)
    is_by_digest = ":" in reference and bool(checked_digest(request, reference))

    def delete(tx: Transaction) -> None:
        repository = _deletable(request, tx)
        name, image = repository.name, repository.manifest(reference)
        if image is None:
            raise unknown_manifest(request, name, reference)
        tag = None if is_by_digest else tx.image_tags.get(f"{name}:{reference}")
        for path in sorted(collections_with(tx, name, image)) if tag is None else [tag.collection]:
            rights.require(DELETE, path, f"repository {name}")
        if tag is None:
            delete_manifest(tx, name, image.id, rights.name)
        else:
            delete_tag(tx, tag, rights.name)

    try:
        await backend_of(request).control().transact(delete)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=HTTPStatus.ACCEPTED)


async def remove_blob(request: web.Request) -> web.StreamResponse:
    """Delete a blob that no manifest of the repository has."""
    repository = readable(request)
    digest = checked_digest(request, request.match_info["digest"])
    for path in sorted(repository.collections):
        rights_of(request).require(DELETE, path, f"repository {repository.name}")
    found = repository.blob(digest)
    if found is None and not attempt_of(request).is_repeat:
        raise unknown_blob(request, digest)
    if found is not None and not found.is_waiting:
        message = f"the manifest {found.image.id} has this blob: delete that instead"
        return error_response(HTTPStatus.METHOD_NOT_ALLOWED, "UNSUPPORTED", message)

    def delete(tx: Transaction) -> None:
        if (row_id := content_id(repository.name, digest)) in tx.uploads:
            tx.delete(UploadedBlob, row_id)

    await backend_of(request).control().transact(delete)
    return web.Response(status=HTTPStatus.ACCEPTED)
