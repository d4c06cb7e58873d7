"""Reads manifests, blobs and tags of a repository from its mirrors or its registry.

Each request goes to the servers in order, beginning with the one that served the last request. If
all fail and the cause may be temporary, the round is repeated after a pause. Whatever is requested
by digest is verified, so a mirror with damaged data only costs a request to the next server.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from http import HTTPStatus
from pathlib import Path

import msgspec
import structlog
from yarl import URL

from proto.errors import InvalidError, NotFoundError
from proto.images.oci import DOCKER_LIST, DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST, Descriptor
from proto.images.references import Reference, is_digest
from proto.objects import RegistryAuth
from proto.parsing.json_text import JsonError, decode_json
from worker.images.distribution.download import Download
from worker.images.distribution.endpoints import RegistryRules
from worker.images.distribution.failures import Limits, RequestError, combined, retry_pause
from worker.images.distribution.server import Server
from worker.images.formats import manifests
from worker.images.formats.config import digest_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


DOCUMENT_BYTES_MAX = 16 * 1024 * 1024
TAG_PAGES_MAX = 1000
FOREIGN_URLS_MAX = 8
# An interrupted download that has advanced this far gets all its retries again.
_ADVANCE_BYTES = 1024 * 1024
_MANIFEST_TYPES = (
    *(OCI_INDEX, DOCKER_LIST),
    *(OCI_MANIFEST, DOCKER_MANIFEST),
)
_ACCEPT = {"Accept": ", ".join(_MANIFEST_TYPES)}


class _TagList(msgspec.Struct):
    tags: list[str] | None = None


class RepositoryClient:
    """One repository, during one operation. Its methods raise `SwarmError` with the true cause."""

    def __init__(
        self,
        reference: Reference,
        rules: RegistryRules,
        auth: RegistryAuth | None,
        limits: Limits,
        on_retry: Callable[[str, float], None] = lambda _reason, _seconds: None,
        *,
        has_host_access: bool = True,
    ) -> None:
        """Prepare the requests; the caller must `close` this.

        Args:
            reference: the image, or the repository alone.
            rules: this node's mirrors and insecure registries.
            auth: the caller's credentials, which only the reference's own registry gets.
            limits: how long to wait, and how often to try.
            on_retry: called before a request is repeated, with the reason and the pause in seconds.
            has_host_access: whether the node's own addresses and credentials may be used.

        Raises:
            InvalidError: the registry is blocked.
        """
        self._reference = reference
        self._limits = limits
        self._on_retry = on_retry
        self._servers = [
            Server(
                endpoint,
                rules,
                auth if endpoint.domain == reference.domain else None,
                reference,
                has_host_access=has_host_access,
            )
            for endpoint in rules.endpoints(reference)
        ]
        self._preferred = self._servers[0]

    async def close(self) -> None:
        """Close all connections."""
        async with AsyncExitStack() as stack:
            for server in self._servers:
                stack.push_async_callback(server.close)

    async def resolve(self, limits: Limits | None = None) -> tuple[str, bytes | None]:
        """Return the digest of the reference, and its manifest if that had to be fetched for it.

        Registries do not meter HEAD requests. GET follows only if HEAD gives no digest, or an error
        status, since only the body of a response tells the cause.
        """
        first = again = limits or self._limits
        key = self._reference.digest or self._reference.tag

        async def head(server: Server) -> str:
            path = f"{server.endpoint.repository}/manifests/{key}"
            async with server.request("HEAD", path, first, _ACCEPT) as response:
                return self._reference.digest or response.headers.get("Docker-Content-Digest", "")

        try:
            if is_digest(digest := await self._retried(head, first)):
                return digest, None
        except RequestError as failure:
            if not failure.status or failure.is_before_request:
                raise failure.error from None
            if failure.is_temporary:
                again = msgspec.structs.replace(first, retry_pauses=())
        data = await self._document(f"manifests/{key}", self._reference.digest, again)
        return digest_of(data), data

    async def manifest(self, reference: Reference) -> bytes:
        """Return the exact bytes of a manifest or index of this repository."""
        key = reference.digest or reference.tag
        return await self._document(f"manifests/{key}", reference.digest, self._limits)

    async def config(self, _image: Reference, digest: str) -> bytes:
        """Return the exact bytes of an image's configuration."""
        return await self._document(f"blobs/{digest}", digest, self._limits)

    async def download(self, blob: Descriptor, target: Path, report: Callable[[int], None]) -> None:
        """Write a blob to a file, and verify it; `report` gets the number of bytes so far."""
        download, limits = Download(blob, target, self._reference.familiar, report), self._limits

        async def fetch(server: Server) -> None:
            path = f"{server.endpoint.repository}/blobs/{blob.digest}"
            headers = download.headers()
            try:
                async with server.request("GET", path, limits, headers) as response:
                    chunks = server.transport.chunks(response, limits)
                    await download.receive(response, chunks, server.endpoint.domain)
            except RequestError as failure:
                if headers and failure.status == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
                    download.restart()
                    failure.is_temporary = True
                if failure.status != HTTPStatus.NOT_FOUND or failure.is_before_request:
                    raise
                await self._foreign(server, blob, download)

        try:
            await self._retried(fetch, limits, lambda: download.furthest_bytes // _ADVANCE_BYTES)
        except RequestError as failure:
            raise failure.error from None

    async def _foreign(self, server: Server, blob: Descriptor, download: Download) -> None:
        """Fetch a layer that a registry lacks from its own URLs, without credentials."""
        transport, limits = server.transport, self._limits
        failure = self._missing(server, blob.digest)
        for text in (blob.urls or [])[:FOREIGN_URLS_MAX]:
            try:
                url, headers = transport.url_of(text, URL()), download.headers()
                async with transport.request(
                    "GET", url, limits, headers=headers, is_foreign=True
                ) as response:
                    if response.status < HTTPStatus.MULTIPLE_CHOICES:
                        chunks = transport.chunks(response, limits)
                        await download.receive(response, chunks, url.host or "")
                        return
                    cause = f", and {url.host} responded with {response.status}"
                    failure = self._missing(server, blob.digest, cause)
                    failure.is_temporary = response.status >= HTTPStatus.INTERNAL_SERVER_ERROR
            except RequestError as error:
                failure = error
        raise failure

    def _missing(self, server: Server, digest: str, cause: str = "") -> RequestError:
        name, domain = self._reference.familiar, server.endpoint.domain
        message = f"blob unknown: the registry {domain} lacks the blob {digest} of {name}{cause}"
        return RequestError(NotFoundError("image", name, message), status=HTTPStatus.NOT_FOUND)

    async def tags(self) -> tuple[str, ...]:
        """List the tags of the repository, in the registry's order."""

        async def pages(server: Server) -> tuple[str, ...]:
            tags: dict[str, None] = {}
            query = ""
            for _ in range(TAG_PAGES_MAX):
                path = f"{server.endpoint.repository}/tags/list{query}"
                async with server.request("GET", path, self._limits) as response:
                    data = await server.transport.body(response, self._limits, DOCUMENT_BYTES_MAX)
                    link = response.headers.get("Link", "").partition(">")[0]
                try:
                    tags |= dict.fromkeys(decode_json(data, _TagList).tags or ())
                except JsonError as error:
                    raise _invalid(server, f"a list of tags that {error}") from None
                if "?" not in link:
                    return tuple(tags)
                query = link[link.index("?") :].replace(" ", "%20")
            raise _invalid(server, f"more than {TAG_PAGES_MAX} pages of tags")

        try:
            return await self._retried(pages, self._limits)
        except RequestError as failure:
            raise failure.error from None

    async def _document(self, path: str, digest: str, limits: Limits) -> bytes:
        is_manifest = path.startswith("manifests/")

        async def get(server: Server) -> bytes:
            whole, headers = f"{server.endpoint.repository}/{path}", _ACCEPT if is_manifest else {}
            try:
                async with server.request("GET", whole, limits, headers) as response:
                    data = await server.transport.body(response, limits, DOCUMENT_BYTES_MAX)
            except RequestError as failure:
                if failure.status == HTTPStatus.NOT_FOUND and not is_manifest:
                    raise self._missing(server, digest) from None
                raise
            if len(data) > DOCUMENT_BYTES_MAX:
                raise _invalid(server, f"a document of more than {DOCUMENT_BYTES_MAX} bytes")
            if digest and digest_of(data) != digest:
                if is_manifest and b'"fsLayers"' in data:
                    # The digest of schema 1 omits the signatures; this names the true cause.
                    manifests.parse_manifest(data, self._reference.familiar)
                kind = "manifest" if is_manifest else "configuration"
                raise _invalid(server, f"a {kind} that does not match {digest}: {digest_of(data)}")
            return data

        try:
            return await self._retried(get, limits)
        except RequestError as failure:
            raise failure.error from None

    async def _retried[T](
        self,
        request: Callable[[Server], Awaitable[T]],
        limits: Limits,
        advance: Callable[[], int] = lambda: 0,
    ) -> T:
        """Repeat a request after temporary failures; the count restarts when `advance` grows."""
        retries, reached = 0, advance()
        while True:
            try:
                return await self._from_any(request)
            except RequestError as failure:
                if advance() > reached:
                    retries, reached = 0, advance()
                pause = retry_pause(failure, retries, limits)
                name, reason = self._reference.familiar, failure.error.message
                log.info("registry_call_failed", reference=name, error=reason, retry_seconds=pause)
                if pause is None:
                    raise
            retries += 1
            self._on_retry(reason, pause)
            await asyncio.sleep(pause)

    async def _from_any[T](self, request: Callable[[Server], Awaitable[T]]) -> T:
        failures: dict[Server, RequestError] = {}
        for server in dict.fromkeys([self._preferred, *self._servers]):
            try:
                result = await request(server)
            except RequestError as failure:
                failures[server] = failure
            else:
                self._preferred = server
                return result
        *mirrors, registry = (failures[server] for server in self._servers)
        raise combined(mirrors, registry)


async def log_in(
    domain: str,
    rules: RegistryRules,
    auth: RegistryAuth,
    limits: Limits,
    *,
    has_host_access: bool = True,
) -> str:
    """Check credentials with a registry; return the identity token that it offers, or "".

    Raises:
        UnauthorizedError: the registry rejects them.
        UnavailableError: it cannot be asked.
    """
    server = Server(rules.registry(domain), rules, auth, None, has_host_access=has_host_access)
    try:
        async with server.request("GET", "", limits):
            return server.identity_token
    except RequestError as failure:
        raise failure.error from None
    finally:
        await server.close()


def _invalid(server: Server, what: str) -> RequestError:
    error = InvalidError(f"the registry {server.endpoint.domain} sent {what}")
    return RequestError(error, status=HTTPStatus.OK)
