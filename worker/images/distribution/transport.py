"""Sends HTTP requests for one registry: DNS, proxies, TLS, redirects and time limits.

Credentials go only to the origin of the first URL, never to one to which it redirects. Messages
name no URL, since those of redirects carry signatures, and those of proxies passwords.

For a caller without `host.access`, each URL is checked before it is requested. The check and the
connection use the same lookup, so a name cannot change its address in between.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress

import aiohttp
import msgspec
from yarl import URL

from proto.errors import DeniedError, InvalidError, UnavailableError
from proto.objects import RegistryAuth
from proto.system.waiting import closing
from proto.text import printable
from resolver.routes import explain_ipv6_only
from worker.images.addresses import are_loopback, check_addresses
from worker.images.distribution.auth import basic_header
from worker.images.distribution.dns import Resolver
from worker.images.distribution.failures import Limits, RequestError
from worker.images.distribution.proxies import SocksError, is_socks, proxy_for

REDIRECTS_MAX = 10
_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_READ_BYTES = 1024 * 1024
# Signed URLs and tokens exceed aiohttp's default of 8 KiB.
_HEADER_BYTES_MAX = 64 * 1024
_NOT_TLS = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"})
_HEADERS = {"User-Agent": "swarmd", "Accept-Encoding": "identity"}


Body = Callable[[], bytes | AsyncIterator[bytes]]
"""Returns the body of a request, again for each redirect or challenge."""


class Confinement(msgspec.Struct, frozen=True):
    """What a caller without `host.access` may reach of the node's own addresses.

    A registry may be on loopback, as one that is published by the routing mesh is. It can send the
    client to other such addresses only if the operator has configured it. The URLs in a manifest,
    which its author has chosen, never can.

    Attributes:
        registry: the URL of the registry.
        is_configured: whether the operator has named it.
    """

    registry: URL
    is_configured: bool

    async def check(self, url: URL, resolver: Resolver, *, is_foreign: bool = False) -> None:
        """Deny a URL, or raise `OSError` if its host is unknown."""
        if self.is_configured and not is_foreign:
            return
        host = url.raw_host or ""
        try:
            addresses = [address for _, address in await resolver.addresses(host)]
        except OSError:
            if proxy_for(url, os.environ) is None:
                raise
            return  # Only the proxy knows the name.
        is_default = url.is_default_port() and self.registry.is_default_port()
        is_same = host == self.registry.raw_host and (is_default or url.port == self.registry.port)
        if is_foreign or not is_same or not are_loopback(addresses):
            check_addresses(host, addresses)


class ConnectError(RequestError):
    """No connection was established; plain HTTP may still work.

    Attributes:
        is_timeout: whether the server, or DNS, did not respond at all.
    """

    def __init__(
        self, message: str, *, is_timeout: bool = False, is_temporary: bool = False
    ) -> None:
        """Describe the failure with a whole sentence."""
        super().__init__(UnavailableError(message), is_temporary=is_temporary)
        self.is_timeout = is_timeout


class Transport:
    """The connections to one registry, its token server and its storage.

    Attributes:
        anonymous_tokens: the values of Authorization for other origins, obtained without a login.
    """

    def __init__(
        self,
        domain: str,
        resolver: Resolver,
        tls: ssl.SSLContext,
        confinement: Confinement | None = None,
    ) -> None:
        """Prepare requests on behalf of the registry `domain`; the caller must `close` this."""
        self._domain = domain
        self._resolver = resolver
        self._confinement = confinement
        self.anonymous_tokens: dict[URL, str] = {}
        self._tls = tls
        self._session = _create_session(aiohttp.TCPConnector(resolver=resolver, ssl=tls))
        self._socks_sessions: dict[URL, aiohttp.ClientSession] = {}

    async def close(self) -> None:
        """Close all connections."""
        async with AsyncExitStack() as stack:
            for session in (self._session, *self._socks_sessions.values()):
                stack.push_async_callback(session.close)

    def _choose_session(self, url: URL) -> aiohttp.ClientSession:
        proxy = proxy_for(url, os.environ)
        if proxy is None or not is_socks(proxy):
            return self._session
        if proxy not in self._socks_sessions:
            from worker.images.distribution import socks  # noqa: PLC0415 -- loads aiohttp-socks

            self._socks_sessions[proxy] = _create_session(socks.SocksConnector(proxy, self._tls))
        return self._socks_sessions[proxy]

    @asynccontextmanager
    async def request(
        self,
        method: str,
        url: URL,
        limits: Limits,
        *,
        headers: Mapping[str, str] | None = None,
        authorization: str = "",
        form: Mapping[str, str] | None = None,
        body: Body | None = None,
        is_foreign: bool = False,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request, follow redirects, and provide the response, whatever its status.

        `is_foreign` says that the URL comes from a manifest.

        Raises:
            RequestError: there was no response.
        """
        first = url
        for _ in range(REDIRECTS_MAX + 1):
            sent = dict(headers or {})
            is_trusted = may_get_credentials(first, url)
            if authorization and is_trusted:
                sent["Authorization"] = authorization
            elif anonymous := self.anonymous_tokens.get(url.origin()):
                sent["Authorization"] = anonymous
            proxy, proxy_headers = _proxy(url)
            if url.scheme == "http":  # Without a tunnel, the request itself goes to the proxy.
                sent |= proxy_headers
            with translated(self._domain, limits, url):
                async with asyncio.timeout(
                    limits.connect_seconds + limits.stalled_seconds
                ) as timer:
                    await self._check(url, is_foreign=is_foreign)
                    data = None if body is None else _watched(body(), timer, limits)
                    response = await self._choose_session(url).request(
                        method,
                        url,
                        headers=sent,
                        data=form if is_trusted and form is not None else data,
                        allow_redirects=False,
                        proxy=proxy,
                        proxy_headers=proxy_headers or None,
                        timeout=aiohttp.ClientTimeout(
                            connect=limits.connect_seconds, sock_read=limits.stalled_seconds
                        ),
                    )
            async with response:
                location = response.headers.get("Location")
                if response.status not in _REDIRECTS or not location:
                    yield response
                    return
            url = self.url_of(location, url)
        raise RequestError(
            UnavailableError(
                f"the registry {self._domain} redirected more than {REDIRECTS_MAX} times"
            )
        )

    async def _check(self, url: URL, *, is_foreign: bool) -> None:
        if self._confinement is not None:
            try:
                await self._confinement.check(url, self._resolver, is_foreign=is_foreign)
            except DeniedError as error:
                raise RequestError(error) from None

    def url_of(self, text: str, base: URL) -> URL:
        """Read a URL that the registry has sent; its encoding is kept, as it may be signed.

        Raises:
            RequestError: it is not a URL of HTTP or HTTPS.
        """
        try:
            url = base.join(URL(text, encoded=text.isascii() and " " not in text))
            if url.scheme in {"http", "https"} and url.host and url.port:
                return url.with_user(None) if url.raw_user or url.raw_password else url
        except ValueError:
            pass  # The error follows.
        raise RequestError(
            InvalidError(f"the registry {self._domain} sent a URL that is not valid HTTP or HTTPS")
        )

    async def chunks(
        self, response: aiohttp.ClientResponse, limits: Limits
    ) -> AsyncIterator[bytes]:
        """Yield a response's body.

        Raises:
            RequestError: the connection broke, or the transfer stalled.
        """
        loop = asyncio.get_running_loop()
        waited, count = 0.0, 0
        while True:
            began = loop.time()
            with translated(self._domain, limits):
                async with asyncio.timeout(limits.stalled_seconds - waited):
                    chunk = await response.content.read(_READ_BYTES)
            if not chunk:
                return
            # The time that the consumer takes is not the registry's fault.
            waited, count = waited + loop.time() - began, count + len(chunk)
            if count >= limits.stalled_bytes:
                waited, count = 0.0, 0
            yield chunk

    async def body(self, response: aiohttp.ClientResponse, limits: Limits, bytes_max: int) -> bytes:
        """Return a response's body; it is cut off once it is longer than `bytes_max`."""
        data = bytearray()
        async with closing(self.chunks(response, limits)) as chunks:
            async for chunk in chunks:
                data += chunk
                if len(data) > bytes_max:
                    break
        return bytes(data)


def _create_session(connector: aiohttp.BaseConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        headers=_HEADERS,
        auto_decompress=False,
        read_bufsize=_READ_BYTES,
        max_line_size=_HEADER_BYTES_MAX,
        max_field_size=_HEADER_BYTES_MAX,
    )


@contextmanager
def translated(domain: str, limits: Limits, url: URL | None = None) -> Iterator[None]:
    """Convert errors of the network to `RequestError`; `url` is what was asked for the registry."""
    unreachable = f"cannot reach the registry {domain}"
    if url is not None and url.raw_host and url.raw_host not in domain:
        unreachable += f" at {printable(url.raw_host)}"
    try:
        yield
    except aiohttp.ConnectionTimeoutError:
        message = f"{unreachable}: no connection within {limits.connect_seconds:g} s"
        raise ConnectError(message, is_timeout=True) from None
    except TimeoutError:
        message = f"the registry {domain} sent no data for {limits.stalled_seconds:g} s"
        raise RequestError(UnavailableError(message), is_temporary=True) from None
    except aiohttp.ClientConnectorCertificateError as error:
        reason = getattr(error.certificate_error, "verify_message", "its certificate is not valid")
        raise ConnectError(
            f"cannot trust the registry {domain}: {reason}; put its CA certificate in "
            f"/etc/containers/certs.d/{domain}/ca.crt"
        ) from None
    except aiohttp.ClientHttpProxyError as error:
        raise ConnectError(f"{unreachable}: the proxy responded {error.status}") from None
    except aiohttp.ClientProxyConnectionError as error:
        raise ConnectError(f"{unreachable}: proxy: {_reason(error.os_error)}") from None
    except aiohttp.ClientConnectorError as error:
        cause = error.os_error
        if isinstance(cause, ssl.SSLError) and cause.reason in _NOT_TLS:
            raise ConnectError(
                f"the registry {domain} does not use TLS: if that is intended, add it to "
                "insecure-registries, or allow it in /etc/containers/registries.conf with "
                f'[[registry]], location = "{domain}", insecure = true'
            ) from None
        is_reset = isinstance(cause, ConnectionResetError)
        has_no_route = cause.errno == errno.ENETUNREACH
        reason = _reason(cause) + (explain_ipv6_only() if has_no_route else "")
        raise ConnectError(f"{unreachable}: {reason}", is_temporary=is_reset) from None
    except (aiohttp.ClientError, OSError, UnicodeError) as error:
        broken = UnavailableError(f"{unreachable}: {_reason(error)}")
        raise RequestError(broken, is_temporary=True) from None


def _watched(
    body: bytes | AsyncIterator[bytes], timer: asyncio.Timeout, limits: Limits
) -> bytes | AsyncIterator[bytes]:
    """Return a body that extends the time for the response as long as it is being sent."""

    async def pieces(source: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async with closing(source):
            async for piece in source:
                with suppress(RuntimeError):  # The response has come early, or the time is over.
                    timer.reschedule(asyncio.get_running_loop().time() + limits.stalled_seconds)
                yield piece

    return body if isinstance(body, bytes) else pieces(body)


def _proxy(url: URL) -> tuple[URL | None, dict[str, str]]:
    """Return a URL's HTTP proxy, and its headers; aiohttp would encode a password in Latin-1."""
    proxy = proxy_for(url, os.environ)
    if proxy is None or is_socks(proxy):
        return None, {}
    if not (proxy.user or proxy.password):
        return proxy, {}
    login = RegistryAuth(username=proxy.user or "", password=proxy.password or "")
    return proxy.with_user(None), {"Proxy-Authorization": basic_header(login)}


def _reason(error: BaseException) -> str:
    if isinstance(error, SocksError):
        return printable(str(error), 200)
    if isinstance(error, socket.gaierror):
        return f"DNS lookup failed: {error.strerror}"
    for cause in (error, error.__cause__):
        if isinstance(cause, ssl.SSLError):
            return f"TLS failed: {str(cause.reason).lower().replace('_', ' ')}"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    if isinstance(error, aiohttp.ClientResponseError):
        return "the response is not valid HTTP"
    return "the connection was closed before the response was complete"


def may_get_credentials(first: URL, url: URL) -> bool:
    """Tell whether a URL has the origin of the first one, or is its upgrade to HTTPS."""
    if url.raw_host != first.raw_host:
        return False
    is_upgrade = url.scheme == "https" and url.is_default_port() and first.is_default_port()
    return is_upgrade or (url.scheme, url.port) == (first.scheme, first.port)
