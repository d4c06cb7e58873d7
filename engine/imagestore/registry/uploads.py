"""The requests that upload a blob: in one piece, in chunks, or as a mount from elsewhere."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import wraps
from http import HTTPStatus
from pathlib import Path

import aiohttp
import structlog
from aiohttp import web

from engine.gate.call import CALL
from engine.gate.uploads import upload_of
from engine.http.feature_state import SHARED
from engine.http.requests import BACKEND, CLOCK, FRESHNESS, STREAMS, volume_backend_of
from engine.imagestore.registry.context import as_seen, checked_digest, files_in, view_in, writable
from engine.imagestore.registry.errors import coded, error_response
from engine.imagestore.registry.pulling import DIGEST_HEADER
from engine.imagestore.registry.ranges import chunk_range
from engine.imagestore.registry.sessions import Upload, Uploads
from engine.nodes.forwarding.forward import FORWARDED_BY, FORWARDER
from manager.control.registry.contents import check_quota, quota_error
from manager.store.images.repositories import repository_name
from proto.errors import InvalidError, NotFoundError, SwarmError, UnavailableError, reason_of
from proto.images.references import is_digest
from proto.images.registry import Destination, RecordBlob
from proto.objects import ImageBlob
from proto.sessions.managers import ManagerPeer
from proto.system.waiting import closing
from worker.diskspace import check_reserve, spare_bytes
from worker.inventory.messages import ListTrash

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

BUSY_SECONDS_MAX = 30.0
"""How long a request waits for the previous one of its upload."""
PASSING_SECONDS_MAX = 120.0
"""How long the manager that has an upload may be silent when another one passes a request on."""

_SENT_HEADERS = ("Content-Range", "Content-Length")
_PASSED_HEADERS = ("Content-Type", "Location", "Range", "Docker-Upload-UUID", DIGEST_HEADER)

Step = Callable[[web.Request, Upload], Awaitable[web.StreamResponse]]

_UNWRITTEN_BYTES_MAX = 8 << 20
"""More than an upload holds in memory."""


def _caller(request: web.Request) -> str:
    principal = request[CALL].principal
    return principal.id if principal.kind == "user" else "administrator"


def _with_status(request: web.Request, upload: Upload, response: web.Response) -> web.Response:
    response.headers["Location"] = f"/v2/{request.match_info['name']}/blobs/uploads/{upload.id}"
    # Registries write an empty upload as "0-0", which is what clients can read.
    response.headers["Range"] = f"0-{max(0, upload.size - 1)}"
    response.headers["Docker-Upload-UUID"] = upload.id
    return response


async def _recorded(request: web.Request, to: Destination, blob: ImageBlob) -> web.Response:
    """Add a blob to a repository; the caller has a lease on this manager's file."""
    await files_in(request).tell_leader(RecordBlob(to, blob.digest, blob.size))
    await request.app[FRESHNESS].is_fresh(request.app[BACKEND])  # The row takes over the lease.
    location = f"/v2/{request.match_info['name']}/blobs/{blob.digest}"
    headers = {"Location": location, DIGEST_HEADER: blob.digest}
    return web.Response(status=HTTPStatus.CREATED, headers=headers)


async def begin(request: web.Request) -> web.StreamResponse:
    """Mount a blob, take a whole one, or begin an upload."""
    to, uploads = writable(request), request.app[SHARED].get(Uploads)
    if "digest" in request.query:
        checked_digest(request, request.query["digest"])
    elif (mounted := await _mounted(request, to)) is not None:
        return mounted
    directory, node_id = files_in(request).directory, request.app[BACKEND].node_id
    upload = await uploads.begin(directory, node_id, _caller(request), to.name)
    if "digest" not in request.query:
        return _with_status(request, upload, web.Response(status=HTTPStatus.ACCEPTED))
    async with uploads.using(upload):
        return await _complete(request, upload)


async def _mounted(request: web.Request, to: Destination) -> web.Response | None:
    """Take a blob from another repository if the caller can read it there."""
    digest, source = request.query.get("mount", ""), request.query.get("from", "")
    found = as_seen(request, repository_name(source)).blob(digest) if is_digest(digest) else None
    if found is None:
        return None
    async with contextlib.AsyncExitStack() as stack:
        try:
            await stack.enter_async_context(files_in(request).holding(found.image, found.blob))
        except UnavailableError as error:
            log.info("blob_not_mounted", digest=digest, error=error.message)
            return None
        return await _recorded(request, to, found.blob)


def _unknown_upload(request: web.Request, reason: str) -> NotFoundError:
    message = f"blob upload unknown: {reason}; begin it again"
    return coded(request, "BLOB_UPLOAD_UNKNOWN", NotFoundError("upload", "", message))


def _on_upload(step: Step) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
    """Run a step with the upload in the path, on the manager that has it."""

    @wraps(step)
    async def handler(request: web.Request) -> web.StreamResponse:
        upload_id, name = request.match_info["upload"], writable(request).name
        node_id, uploads = upload_id.partition(".")[2], request.app[SHARED].get(Uploads)
        if node_id != request.app[BACKEND].node_id and FORWARDED_BY not in request.headers:
            return await _passed_on(request, node_id)
        upload = uploads.find(_caller(request), upload_id)
        if upload is not None and upload.repository == name:
            async with contextlib.AsyncExitStack() as stack:
                try:
                    async with asyncio.timeout(BUSY_SECONDS_MAX):
                        exists = await stack.enter_async_context(uploads.using(upload))
                except TimeoutError:
                    message = "another request is still sending data to this upload"
                    raise coded(request, "BLOB_UPLOAD_INVALID", InvalidError(message)) from None
                if exists:
                    return await step(request, upload)
        raise _unknown_upload(request, "it has ended or expired, or its manager was restarted")

    return handler


async def _passed_on(request: web.Request, node_id: str) -> web.StreamResponse:
    node, forwarder = view_in(request).nodes.get(node_id), request.app.get(FORWARDER)
    if node is None or node.manager_status is None or forwarder is None:
        raise _unknown_upload(request, "no manager has it")
    manager = ManagerPeer(node.id, node.manager_status.addr)
    headers = {name: request.headers[name] for name in _SENT_HEADERS if name in request.headers}
    now, limit = asyncio.get_running_loop().time, asyncio.timeout(PASSING_SECONDS_MAX)

    async def pieces() -> AsyncIterator[bytes]:
        """Yield the body. Only the time that the other manager takes counts for the limit."""
        limit.reschedule(None)
        async for piece in _pieces(request):
            limit.reschedule(now() + PASSING_SECONDS_MAX)
            yield piece
            limit.reschedule(None)
        limit.reschedule(now() + PASSING_SECONDS_MAX)

    path, body = request.rel_url.raw_path_qs, pieces() if request.body_exists else b""
    try:
        with request.app[STREAMS].held():
            async with (
                limit,
                forwarder.passed_on(
                    request[CALL], manager, request.method, path, body=body, headers=headers
                ) as answer,
            ):
                passed = {
                    key: answer.headers[key] for key in _PASSED_HEADERS if key in answer.headers
                }
                return web.Response(status=answer.status, body=await answer.read(), headers=passed)
    except (aiohttp.ClientError, OSError) as error:
        log.info("upload_not_passed_on", node_id=node_id, error=reason_of(error))
        raise _unknown_upload(request, "the manager that has it cannot be reached") from error


def _misplaced(request: web.Request, upload: Upload) -> web.Response | None:
    """Return the error for a chunk that is not the next one, or has another length than it says."""
    if "Content-Range" not in request.headers:
        return None
    part = chunk_range(request.headers["Content-Range"])
    if part is None or part.start != upload.size:
        message = f"the upload has {upload.size} bytes: the next chunk's range must begin there"
    elif request.content_length not in {None, len(part)}:
        message = f"the chunk's range has {len(part)} bytes, but its Content-Length differs"
    else:
        return None
    status = HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE
    return _with_status(request, upload, error_response(status, "BLOB_UPLOAD_INVALID", message))


async def _pieces(request: web.Request) -> AsyncIterator[bytes]:
    try:
        async with closing(upload_of(request)) as pieces:
            async for piece in pieces:
                yield piece
    except (aiohttp.ClientPayloadError, web.RequestPayloadError) as error:
        message = "the upload is truncated: its body ended too early, or is malformed"
        raise coded(request, "BLOB_UPLOAD_INVALID", InvalidError(message)) from error


async def _make_room_for(
    request: web.Request, pieces: AsyncIterator[bytes], directory: Path, collection: str
) -> AsyncIterator[bytes]:
    """Have the trash give way to the bytes that have arrived, not to those that are announced."""
    arrived = 0
    async for piece in pieces:
        arrived += len(piece)
        unwritten = min(arrived, _UNWRITTEN_BYTES_MAX)
        await volume_backend_of(request).make_room(directory, unwritten, collection)
        yield piece


async def _receive(request: web.Request, upload: Upload) -> None:
    """Append the request's body. An upload that a limit or the disk rejects is discarded."""
    repository = view_in(request).repositories.get(writable(request).name)

    def check(size: int) -> None:
        # What the repository has already is known only by the digest, at the end.
        if repository is not None and 0 < repository.quota_bytes < size:
            raise quota_error(repository, f"this blob alone has at least {size} bytes")

    directory, length = upload.path.parent, request.content_length or 0
    try:
        check(upload.size + length)
        pieces = _pieces(request)
        if repository is not None and spare_bytes(directory) < length:
            trashed = (await volume_backend_of(request).order_trash(ListTrash(None))).entries
            length -= sum(max(entry.size_bytes, 0) for entry in trashed)
            pieces = _make_room_for(request, pieces, directory, repository.collection)
        check_reserve(directory, length)
        with request.app[STREAMS].held():
            await upload.append(pieces, check)
    except SwarmError as error:
        if not isinstance(error, InvalidError):
            request.app[SHARED].get(Uploads).end(upload)
        raise


async def _complete(request: web.Request, upload: Upload) -> web.StreamResponse:
    digest = checked_digest(request, request.query.get("digest", ""))
    if (refusal := _misplaced(request, upload)) is not None:
        return refusal
    try:
        await _receive(request, upload)
        blob, files, to = upload.blob, files_in(request), writable(request)
        if blob.digest != digest:
            message = f"the {blob.size} bytes that were uploaded are {blob.digest}, not {digest}"
            raise coded(request, "DIGEST_INVALID", InvalidError(message))
        check_quota(view_in(request), to.name, [blob], request.app[CLOCK].wall())
        with files.directory.lease([digest]):
            await files.add(blob, upload.path)
            return await _recorded(request, to, blob)
    finally:
        request.app[SHARED].get(Uploads).end(upload)


complete = _on_upload(_complete)


@_on_upload
async def append(request: web.Request, upload: Upload) -> web.StreamResponse:
    """Take a chunk. If it breaks off, the client can ask for the status and resume."""
    if (refusal := _misplaced(request, upload)) is not None:
        return refusal
    await _receive(request, upload)
    return _with_status(request, upload, web.Response(status=HTTPStatus.ACCEPTED))


@_on_upload
async def status(request: web.Request, upload: Upload) -> web.StreamResponse:
    """Tell how much an upload has."""
    return _with_status(request, upload, web.Response(status=HTTPStatus.NO_CONTENT))


@_on_upload
async def cancel(request: web.Request, upload: Upload) -> web.StreamResponse:
    """Discard an upload."""
    request.app[SHARED].get(Uploads).end(upload)
    return web.Response(status=HTTPStatus.NO_CONTENT)
