"""Connects to registries through a SOCKS5 proxy. Imported only if the node has one.

As in Go, the proxy resolves names, whether the scheme is `socks5` or `socks5h`.
"""

from __future__ import annotations

import ssl
from typing import Any, override

import aiohttp
from aiohttp.connector import Connection
from aiohttp_socks import ProxyConnectionError, ProxyConnector, ProxyError, ProxyTimeoutError
from yarl import URL

from proto.errors import InvalidError
from worker.images.distribution.proxies import SocksError

_DEFAULT_PORT = 1080


class SocksConnector(ProxyConnector):
    """Raises the same errors as aiohttp's own connector."""

    def __init__(self, proxy: URL, tls: ssl.SSLContext) -> None:
        """Connect through `proxy`, with the registry's TLS settings.

        Raises:
            InvalidError: the proxy has another version of SOCKS.
        """
        if proxy.scheme not in {"socks5", "socks5h"}:
            raise InvalidError(f"the daemon's proxy has the scheme {proxy.scheme}: use socks5")
        super().__init__(
            host=proxy.raw_host or "",
            port=proxy.port or _DEFAULT_PORT,
            username=proxy.user,
            password=proxy.password,
            rdns=True,
            ssl=tls,
        )

    @override
    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **kwargs: Any) -> Connection:
        key = req.connection_key
        try:
            return await super().connect(req, *args, **kwargs)
        except (ProxyError, ProxyConnectionError, ProxyTimeoutError) as error:
            raise aiohttp.ClientProxyConnectionError(key, SocksError(str(error))) from error
        except ssl.CertificateError as error:
            raise aiohttp.ClientConnectorCertificateError(key, error) from error
        except (ssl.SSLError, ConnectionError) as error:
            raise aiohttp.ClientConnectorError(key, error) from error
