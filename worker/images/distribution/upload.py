"""Pushes an image, for callers whose requests must not reach the node's own addresses.

skopeo, which pushes for all others, follows whatever URLs a registry sends.

Source: the OCI distribution specification, "Pushing blobs" (POST, then PUT).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from http import HTTPStatus
from pathlib import Path

import msgspec

from proto.errors import DeniedError, InvalidError
from proto.objects import RegistryAuth
from proto.references import Reference
from worker.images import manifests
from worker.images.distribution.endpoints import RegistryRules
from worker.images.distribution.failures import Limits, RequestError, retry_pause
from worker.images.distribution.server import Server
from worker.images.distribution.transport import Body

_PIECE_BYTES = 1024 * 1024


class _Typed(msgspec.Struct, rename="camel"):
    media_type: str = ""


async def push(
    reference: Reference,
    rules: RegistryRules,
    auth: RegistryAuth | None,
    limits: Limits,
    *,
    manifest: bytes,
    blobs: Mapping[str, Path],
    on_blob: Callable[[str], None],
) -> None:
    """Send the files that the repository lacks, by digest in `blobs`, and then the manifest.

    Raises:
        SwarmError: the registry is blocked, cannot be reached, or refuses the image.
    """
    rules.endpoints(reference)
    endpoint = msgspec.structs.replace(rules.registry(reference.domain), repository=reference.path)
    server = Server(endpoint, rules, auth, reference, has_host_access=False, actions="pull,push")
    media_type = msgspec.json.decode(manifest, type=_Typed).media_type or manifests.OCI_MANIFEST

    async def send() -> None:
        for digest, path in blobs.items():
            if not await _has_blob(server, digest, limits):
                on_blob(digest)
                await _send_blob(server, digest, path, limits)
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
                    raise _error_of(failure, reference) from None
                await asyncio.sleep(pause)
            else:
                return
    finally:
        await server.close()


def _error_of(failure: RequestError, reference: Reference) -> Exception:
    if failure.status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
        return DeniedError(
            f"push access denied for {reference.familiar_name}, repository does not exist or may "
            "require 'docker login'"
        )
    return failure.error


async def _has_blob(server: Server, digest: str, limits: Limits) -> bool:
    try:
        async with server.request("HEAD", f"{server.endpoint.repository}/blobs/{digest}", limits):
            return True
    except RequestError as failure:
        if failure.is_before_request or not failure.status:
            raise
        return False  # If the cause is not a missing blob, the upload reports it.


async def _send_blob(server: Server, digest: str, path: Path, limits: Limits) -> None:
    endpoint = server.endpoint
    async with server.request("POST", f"{endpoint.repository}/blobs/uploads/", limits) as response:
        location, base = response.headers.get("Location", ""), response.url
    if not location:
        raise RequestError(InvalidError(f"the registry {endpoint.domain} did not begin an upload"))
    separator = "&" if "?" in location else "?"
    url = server.transport.url_of(f"{location}{separator}digest={digest}", base)
    size = await asyncio.to_thread(lambda: path.stat().st_size)
    headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
    body: Body = partial(_pieces, path)
    async with server.request("PUT", url, limits, headers, body=body):
        pass


async def _pieces(path: Path) -> AsyncIterator[bytes]:
    with await asyncio.to_thread(path.open, "rb") as file:
        while piece := await asyncio.to_thread(file.read, _PIECE_BYTES):
            yield piece
