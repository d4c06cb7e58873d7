"""Pushes an image: the blobs that the repository lacks, in parallel, and then the manifest.

Source: the OCI distribution specification, "Pushing blobs" (POST, then PUT) and "Mounting a blob
from another repository".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from pathlib import Path

import structlog
from yarl import URL

from proto.errors import DeniedError, InvalidError
from proto.images import oci
from proto.images.references import Reference
from proto.objects import RegistryAuth
from worker.images.distribution.endpoints import RegistryRules
from worker.images.distribution.failures import Limits, RequestError, retry_pause
from worker.images.distribution.server import Server
from worker.images.distribution.transport import Body
from worker.images.formats import manifests

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

UPLOADS_MAX = 5
"""How many blobs of one image are sent at once. Source: dockerd's `max-concurrent-uploads`."""

PIECE_BYTES = 64 * 1024
"""An upload has stalled if it cannot send this much in `Limits.stalled_seconds`."""

_READ_BYTES = 1024 * 1024


async def push(
    reference: Reference,
    rules: RegistryRules,
    auth: RegistryAuth | None,
    limits: Limits,
    *,
    manifest: bytes,
    blobs: Mapping[str, Path],
    on_blob: Callable[[str], None],
    on_retry: Callable[[str, float], None] = lambda _reason, _seconds: None,
    mounts: Mapping[str, str] = {},
    has_host_access: bool = False,
) -> None:
    """Push an image.

    Args:
        reference: its repository and tag.
        rules: this node's settings for registries.
        auth: the caller's credentials.
        limits: how long to wait, and how often to try.
        manifest: is sent unchanged.
        blobs: the files of its configuration and then its layers, by digest.
        on_blob: called with the digest of each blob whose upload starts.
        on_retry: called before another attempt, with the reason and the pause in seconds.
        mounts: by digest, another repository of the registry that may have the blob.
        has_host_access: whether the node's own addresses and credentials may be used.

    Raises:
        SwarmError: the registry is blocked, cannot be reached, or refuses the image.
    """
    if auth is not None and not (auth.username or auth.identity_token or auth.registry_token):
        auth = None  # Clients without a login send empty credentials.
    endpoint = rules.choose_push_endpoint(reference)
    server = Server(
        endpoint, rules, auth, reference, has_host_access=has_host_access, actions="pull,push"
    )
    parsed = manifests.parse_manifest(manifest, reference.familiar)
    media_type = parsed.media_type or oci.OCI_MANIFEST
    foreign = {
        layer.digest for layer in parsed.layers or () if layer.urls and oci.is_foreign_layer(layer)
    }

    async def send_blob(digest: str) -> None:
        if digest in foreign or await _has_blob(server, digest, limits):
            return
        if url := await _start_upload(server, digest, mounts.get(digest, ""), limits):
            on_blob(digest)
            await _send_file(server, url, blobs[digest], limits)

    async def send() -> None:
        await _send_in_parallel(send_blob, iter(blobs))
        target, headers = (
            f"{reference.path}/manifests/{reference.tag}",
            {"Content-Type": media_type},
        )
        async with server.request("PUT", target, limits, headers, body=lambda: manifest):
            pass

    try:
        for retries in range(len(limits.retry_pauses) + 1):
            try:
                await send()
            except RequestError as failure:
                if (pause := retry_pause(failure, retries, limits)) is None:
                    raise _error_of(failure) from None
                on_retry(failure.error.message, pause)
                await asyncio.sleep(pause)
            else:
                return
    finally:
        await server.close()


async def _send_in_parallel(send: Callable[[str], Awaitable[None]], digests: Iterator[str]) -> None:
    """Send all blobs; the first error cancels the other uploads."""

    async def send_remaining() -> None:
        for digest in digests:
            await send(digest)

    # The first goes alone, so that wrong credentials are not tried several times at once.
    if first := next(digests, None):
        await send(first)
    tasks = [asyncio.create_task(send_remaining()) for _ in range(UPLOADS_MAX)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _error_of(failure: RequestError) -> Exception:
    """Return the error with the registry's reason, worded for a push."""
    error = failure.error
    if isinstance(error, DeniedError):
        return DeniedError(error.message.replace("pull access denied", "push access denied", 1))
    return error


async def _has_blob(server: Server, digest: str, limits: Limits) -> bool:
    try:
        async with server.request("HEAD", f"{server.endpoint.repository}/blobs/{digest}", limits):
            return True
    except RequestError as failure:
        if failure.is_before_request or not failure.status:
            raise
        return False  # If the cause is not a missing blob, the upload reports it.


async def _start_upload(server: Server, digest: str, source: str, limits: Limits) -> URL | None:
    """Return the URL for a blob's data; None if it was mounted from the repository `source`."""
    endpoint = server.endpoint
    query = f"?mount={digest}&from={source}" if source else ""
    target = f"{endpoint.repository}/blobs/uploads/{query}"
    try:
        async with server.request("POST", target, limits) as response:
            if source and response.status == HTTPStatus.CREATED:
                return None
            location, base = response.headers.get("Location", ""), response.url
    except RequestError as failure:
        if not source or not failure.status:
            raise
        log.debug("blob_mount_failed", digest=digest, error=failure.error.message)
        return await _start_upload(server, digest, "", limits)
    if not location:
        raise RequestError(InvalidError(f"the registry {endpoint.domain} did not begin an upload"))
    separator = "&" if "?" in location else "?"
    return server.transport.url_of(f"{location}{separator}digest={digest}", base)


async def _send_file(server: Server, url: URL, path: Path, limits: Limits) -> None:
    size = await asyncio.to_thread(lambda: path.stat().st_size)
    headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
    body: Body = partial(_pieces, path)
    async with server.request("PUT", url, limits, headers, body=body):
        pass


async def _pieces(path: Path) -> AsyncIterator[bytes]:
    with await asyncio.to_thread(path.open, "rb") as file:
        while data := await asyncio.to_thread(file.read, _READ_BYTES):
            for start in range(0, len(data), PIECE_BYTES):
                yield data[start : start + PIECE_BYTES]
