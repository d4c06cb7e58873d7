"""The HTTP client of downloads and git checkouts.

Without `host.access`, each host is looked up once, its addresses are checked, and the connection
goes to exactly those. That holds for the target of each redirect too.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import ssl
import string
from collections.abc import AsyncIterator, Mapping
from urllib.parse import quote, urljoin, urlsplit

import aiohttp
from yarl import URL

from proto.errors import UnavailableError, reason_of
from proto.system.tlsrules import accept_plain_cas
from proto.text import printable
from worker.build.dockerfile.sources import without_credentials
from worker.build.gitremote import is_same_origin
from worker.images.addresses import check_addresses
from worker.images.distribution.dns import Resolver
from worker.images.distribution.proxies import proxy_for

CONNECT_SECONDS = 30
SILENCE_SECONDS = 120
REDIRECTS_MAX = 10

_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_QUERY = re.compile(r"\?\S+")


def hide_secrets(text: str) -> str:
    """Return a text for a message, without the credentials and the signed queries of its URLs."""
    return printable(_QUERY.sub("", without_credentials(text)), 300)


def _parse_as_written(text: str) -> URL:
    """Parse a URL without normalizing its path and query, whose text a signature may cover."""
    url, parts = URL(text), urlsplit(text)
    target = f"{parts.path}?{parts.query}" if parts.query else parts.path
    # Only what a request line cannot contain is encoded.
    target = quote(target, safe=string.punctuation, errors="surrogateescape")
    return URL(f"{url.scheme}://{url.raw_authority}{target}", encoded=True)


async def resolve_checked(host: str, resolver: Resolver, *, is_proxied: bool) -> list[str]:
    """Return a host's addresses, unless one is the node's own; none if only the proxy knows it."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            addresses = [address for _, address in await resolver.addresses(host)]
    except OSError as error:
        if is_proxied:
            return []
        raise UnavailableError(
            f"cannot look up {printable(host, 300)}: {reason_of(error)}"
        ) from None
    check_addresses(host, addresses)
    return addresses


def find_redirect(response: aiohttp.ClientResponse, url: str) -> str:
    """Return where the response for a URL redirects to; "" if it does not."""
    location = response.headers.get("Location") if response.status in _REDIRECTS else ""
    return urljoin(url, location) if location else ""


class WebClient:
    """Sends requests through the node's proxy, if it has one."""

    def __init__(self, session: aiohttp.ClientSession, resolver: Resolver | None) -> None:
        """Use `open_client`."""
        self._session = session
        self._resolver = resolver

    async def send(
        self, url: str, headers: Mapping[str, str], body: bytes | None = None
    ) -> aiohttp.ClientResponse:
        """Send one GET, or one POST of a body."""
        parsed = _parse_as_written(url)
        proxy, method = proxy_for(parsed, os.environ), "GET" if body is None else "POST"
        if self._resolver is not None:
            host = parsed.raw_host or ""
            await resolve_checked(host, self._resolver, is_proxied=proxy is not None)
        return await self._session.request(
            method, parsed, headers=headers, data=body, proxy=proxy, allow_redirects=False
        )

    async def follow(
        self, url: str, headers: Mapping[str, str], body: bytes | None = None
    ) -> aiohttp.ClientResponse:
        """Send a request, and follow redirects. Other servers get only its media types."""
        for _ in range(REDIRECTS_MAX + 1):
            response = await self.send(url, headers, body)
            if not (target := find_redirect(response, url)):
                return response
            response.release()
            if not is_same_origin(url, target):
                headers = {k: v for k, v in headers.items() if k in {"Accept", "Content-Type"}}
            url = target
        raise aiohttp.ClientError(f"more than {REDIRECTS_MAX} redirects")


@contextlib.asynccontextmanager
async def open_client(resolver: Resolver | None, failure: str) -> AsyncIterator[WebClient]:
    """Provide a client, which may reach the node's own addresses only without a resolver.

    Raises:
        UnavailableError: a request has failed; the message starts with `failure`.
    """
    trusted = await asyncio.to_thread(ssl.create_default_context)
    accept_plain_cas(trusted)
    try:
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=resolver, ssl=trusted),
            timeout=aiohttp.ClientTimeout(connect=CONNECT_SECONDS, sock_read=SILENCE_SECONDS),
            # Some servers label a .tar.gz file as encoded, and it must stay as it is.
            headers={"Accept-Encoding": "identity"},
            auto_decompress=False,
        ) as session:
            yield WebClient(session, resolver)
    except (aiohttp.ClientError, TimeoutError, ValueError) as error:
        raise UnavailableError(f"{failure}: {hide_secrets(reason_of(error))}") from None
