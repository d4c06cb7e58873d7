"""Reads and pushes the small manifests and blobs that are attached to an image in a registry.

Unlike a pull, it treats a missing manifest as an answer, and asks each server by itself: a mirror
may have the image, but not its newest signature.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from http import HTTPStatus

import aiohttp
from yarl import URL

from disk import jobthread
from proto.errors import DeniedError, InvalidError
from proto.images.oci import DOCKER_LIST, DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST
from proto.images.references import Reference, is_digest
from proto.objects import RegistryAuth
from worker.images.distribution import hostconfig
from worker.images.distribution.failures import Limits, RequestError
from worker.images.distribution.server import Server
from worker.images.formats.config import digest_of

REFERRER_PAGES_MAX = 10
_TYPES = (
    *(OCI_MANIFEST, OCI_INDEX),
    *(DOCKER_MANIFEST, DOCKER_LIST),
)
_ACCEPT = {"Accept": ", ".join(_TYPES)}
_MISSING = frozenset({HTTPStatus.NOT_FOUND})
# What registries without the referrers API respond; the specification has only the first.
_UNSUPPORTED = _MISSING | {
    *(HTTPStatus.BAD_REQUEST, HTTPStatus.METHOD_NOT_ALLOWED),
    *(HTTPStatus.NOT_ACCEPTABLE, HTTPStatus.NOT_IMPLEMENTED),
}


class Attachments:
    """A repository on one server. Its methods raise `SwarmError`, and repeat nothing."""

    def __init__(self, server: Server, limits: Limits) -> None:
        """Send the requests to `server`."""
        self._server = server
        self._limits = limits
        self._path = server.endpoint.repository

    async def manifest(self, reference: str, bytes_max: int) -> bytes | None:
        """Return the manifest with a tag or digest; None if there is none."""
        found = await self._get(f"manifests/{reference}", bytes_max, _MISSING)
        return None if found is None else self._verified(found[0], reference)

    async def blob(self, digest: str, bytes_max: int) -> bytes | None:
        """Return a blob; None if there is none."""
        found = await self._get(f"blobs/{digest}", bytes_max, _MISSING)
        return None if found is None else self._verified(found[0], digest)

    async def referrers(self, digest: str, bytes_max: int) -> AsyncIterator[bytes]:
        """Yield the pages of the list of referrers; none if the registry lacks that API."""
        query = ""
        for _ in range(REFERRER_PAGES_MAX):
            found = await self._get(f"referrers/{digest}{query}", bytes_max, _UNSUPPORTED)
            if found is None:
                return
            yield found[0]
            link = found[1].get("Link", "").partition(">")[0]
            if "?" not in link:
                return
            query = link[link.index("?") :].replace(" ", "%20")

    async def _get(
        self, path: str, bytes_max: int, absent: frozenset[HTTPStatus]
    ) -> tuple[bytes, Mapping[str, str]] | None:
        server, limits = self._server, self._limits
        try:
            async with server.request("GET", f"{self._path}/{path}", limits, _ACCEPT) as response:
                data = await server.transport.body(response, limits, bytes_max)
        except RequestError as failure:
            if failure.status in absent and not failure.is_before_request:
                return None
            raise failure.error from None
        if len(data) > bytes_max:
            raise self._invalid(f"a document of more than {bytes_max} bytes")
        return data, response.headers

    def _verified(self, data: bytes, reference: str) -> bytes:
        if is_digest(reference) and digest_of(data) != reference:
            raise self._invalid(f"a document that does not match {reference}")
        return data

    def _invalid(self, what: str) -> InvalidError:
        return InvalidError(f"the registry {self._server.endpoint.domain} sent {what}")

    async def push_blob(self, data: bytes) -> None:
        """Upload a blob."""
        begun = await self._send("POST", f"{self._path}/blobs/uploads/")
        if not (location := begun.headers.get("Location", "")):
            raise self._invalid("no location for an upload")
        location += f"{'&' if '?' in location else '?'}digest={digest_of(data)}"
        try:
            url = self._server.transport.url_of(location, begun.url)
        except RequestError as failure:
            raise failure.error from None
        await self._send("PUT", url, data, "application/octet-stream")

    async def push_manifest(self, reference: str, data: bytes, media_type: str) -> bool:
        """Upload a manifest; return whether the registry lists it as a referrer of its subject."""
        path = f"{self._path}/manifests/{reference}"
        return "OCI-Subject" in (await self._send("PUT", path, data, media_type)).headers

    async def _send(
        self, method: str, path: str | URL, data: bytes = b"", media_type: str = ""
    ) -> aiohttp.ClientResponse:
        headers, body = ({"Content-Type": media_type}, lambda: data) if data else (None, None)
        try:
            async with self._server.request(method, path, self._limits, headers, body=body) as done:
                return done
        except RequestError as failure:
            if failure.status not in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
                raise failure.error from None
            name = f"{self._server.endpoint.domain}/{self._path}"
            raise DeniedError(
                f"push access denied for {name}: it may require 'docker login'"
            ) from None


@asynccontextmanager
async def open_attachments(
    reference: Reference,
    auth: RegistryAuth | None,
    limits: Limits,
    *,
    has_host_access: bool,
    for_push: bool = False,
) -> AsyncIterator[list[Attachments]]:
    """Provide a repository on its mirrors and then on its registry; for a push only on that.

    Raises:
        InvalidError: a configuration file is malformed, or blocks the registry.
    """
    rules = await jobthread.begin(hostconfig.read_rules)
    endpoints = [rules.choose_push_endpoint(reference)] if for_push else rules.endpoints(reference)
    async with AsyncExitStack() as stack:
        opened = []
        for endpoint in endpoints:
            server = Server(
                *(
                    endpoint,
                    rules,
                    auth if endpoint.domain == reference.domain else None,
                    reference,
                ),
                has_host_access=has_host_access,
                actions="pull,push" if for_push else "",
            )
            stack.push_async_callback(server.close)
            opened.append(Attachments(server, limits))
        yield opened
