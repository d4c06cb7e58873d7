"""Sends manifests and blobs to clients."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from http import HTTPStatus
from pathlib import Path

import structlog
from aiohttp import web

from engine.http.requests import BACKEND, STREAMS
from engine.imagestore.registry.context import Located, checked_digest, files_in, readable
from engine.imagestore.registry.errors import coded, error_response
from engine.imagestore.registry.ranges import asked_range
from engine.routes.images.imagestore import SEND_SILENCE_SECONDS_MAX
from proto.errors import (
    CorruptError,
    NotFoundError,
    RuntimeFailedError,
    UnavailableError,
    reason_of,
)
from proto.objects import ImageBlob
from proto.text import printable
from worker.images.work import in_thread

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DIGEST_HEADER = "Docker-Content-Digest"
_PIECE_BYTES = 512 * 1024


def unknown_manifest(request: web.Request, name: str, reference: str) -> NotFoundError:
    """Return the error for a tag or digest that a repository does not have."""
    message = f"manifest unknown: {name} has no tag or digest {printable(reference, 150)}"
    return coded(request, "MANIFEST_UNKNOWN", NotFoundError("manifest", reference, message))


def unknown_blob(request: web.Request, digest: str, reason: str = "") -> NotFoundError:
    """Return the error for a blob that a repository does not have."""
    message = f"blob unknown: {digest}{reason and f' was uploaded, but {reason}'}"
    return coded(request, "BLOB_UNKNOWN", NotFoundError("blob", digest, message))


def _headers_for(digest: str, media_type: str) -> dict[str, str]:
    return {DIGEST_HEADER: digest, "ETag": f'"{digest}"', "Content-Type": media_type}


async def get_manifest(request: web.Request) -> web.StreamResponse:
    """Send a manifest, byte for byte as it was pushed."""
    repository, reference = readable(request), request.match_info["reference"]
    if ":" in reference:
        checked_digest(request, reference)
    image = repository.manifest(reference)
    if image is None:
        raise unknown_manifest(request, repository.name, reference)
    headers = _headers_for(image.id, image.media_type)
    if image.id in request.headers.get("If-None-Match", ""):
        return web.Response(status=HTTPStatus.NOT_MODIFIED, headers=headers)
    if request.method == "HEAD":
        return web.Response(headers={**headers, "Content-Length": str(image.blobs[0].size)})
    return web.Response(body=await files_in(request).read(image, image.blobs[0]), headers=headers)


@contextlib.asynccontextmanager
async def opened(request: web.Request, found: Located) -> AsyncIterator[Path]:
    """Provide a plain file with a blob."""
    async with holding(request, found), files_in(request).directory.plain_file(found.blob) as path:
        yield path


@contextlib.asynccontextmanager
async def holding(request: web.Request, found: Located) -> AsyncIterator[None]:
    """Keep a blob on this manager. An uploaded blob whose manager is gone is unknown again."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            await stack.enter_async_context(files_in(request).holding(found.image, found.blob))
        except UnavailableError as error:
            if found.is_waiting:
                raise unknown_blob(request, found.blob.digest, error.message) from error
            raise
        yield


async def get_blob(request: web.Request) -> web.StreamResponse:
    """Send a blob, or a range of it."""
    repository = readable(request)
    digest = checked_digest(request, request.match_info["digest"])
    found = repository.blob(digest)
    if found is None:
        raise unknown_blob(request, digest)
    size = found.blob.size
    headers = _headers_for(digest, "application/octet-stream") | {"Accept-Ranges": "bytes"}
    if request.method == "HEAD":
        # A client that hears of a blob does not upload it, so it must really be there.
        if found.is_waiting or not (found.image.holders or found.image.is_in_bucket):
            async with holding(request, found._replace(is_waiting=True)):
                pass
        return web.Response(headers={**headers, "Content-Length": str(size)})
    is_current = request.headers.get("If-Range", headers["ETag"]) == headers["ETag"]
    part = asked_range(request.headers.get("Range", ""), size) if is_current else None
    response = web.StreamResponse(headers=headers)
    if part is not None:
        if not part:
            return _unsatisfiable(size)
        response.set_status(HTTPStatus.PARTIAL_CONTENT)
        response.headers["Content-Range"] = f"bytes {part.start}-{part.stop - 1}/{size}"
    async with holding(request, found):
        await _send(request, response, found.blob, range(size) if part is None else part)
    return response


def _unsatisfiable(size: int) -> web.Response:
    status = HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE
    response = error_response(status, "SIZE_INVALID", f"the blob has only {size} bytes")
    response.headers["Content-Range"] = f"bytes */{size}"
    return response


async def _send(
    request: web.Request, response: web.StreamResponse, blob: ImageBlob, part: range
) -> None:
    """Send a part of a blob. After a failure the connection ends before the stated length."""
    left = response.content_length = len(part)
    directory = files_in(request).directory
    source = directory.reading(blob, part.start)
    with request.app[STREAMS].held(), contextlib.ExitStack() as stack:
        await response.prepare(request)
        try:
            file = await in_thread(lambda _: stack.enter_context(source), directory.root)
            while left and (piece := await asyncio.to_thread(file.read, min(left, _PIECE_BYTES))):
                async with asyncio.timeout(SEND_SILENCE_SECONDS_MAX):
                    await response.write(piece)
                left -= len(piece)
        except (ConnectionError, TimeoutError) as error:
            log.debug("blob_not_sent", error=reason_of(error))
        except (OSError, CorruptError, RuntimeFailedError) as error:
            log.warning("blob_not_read", digest=blob.digest, error=reason_of(error))
            request.app[BACKEND].cluster_images.verify_soon(request.match_info["digest"])
    if left and request.transport is not None:
        request.transport.abort()
