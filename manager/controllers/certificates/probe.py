"""Requests a challenge from a host's name, as an ACME server would, to see where the name leads.

A user chooses the name. So the request is fixed, no redirect is followed, no loopback or
link-local address is contacted, and the response is only compared.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import socket

import structlog

from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REQUEST_SECONDS_MAX = 5.0
ADDRESSES_MAX = 16
_PORT = 80
_TOKEN = "swarm-self-check"  # noqa: S105 -- proxies answer any token
_NO_ROUTE = frozenset({errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})


async def leads_here(host: str, thumbprint: str) -> bool:
    """Tell whether all addresses of a name that this node has a route to are the cluster's."""
    try:
        addresses = await _resolve(host)
    except OSError as error:
        log.debug("self_check_failed", host=host, reason=reason_of(error))
        return False
    parsed = map(ipaddress.ip_address, addresses)
    if any(map(_is_local, parsed)):
        return False
    requests = (request_proof(address, _PORT, host, thumbprint) for address in addresses)
    answers = await asyncio.gather(*requests)
    return True in answers and False not in answers


async def _resolve(host: str) -> list[str]:
    # No timeout: it would not end the lookup's thread, and so lift the limit on those.
    found = await asyncio.get_running_loop().getaddrinfo(host, _PORT, type=socket.SOCK_STREAM)
    return sorted({str(row[4][0]) for row in found})[:ADDRESSES_MAX]


def _is_local(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    return address.is_loopback or address.is_link_local or address.is_unspecified


async def request_proof(address: str, port: int, host: str, thumbprint: str) -> bool | None:
    """Tell whether an address answers with the account's proof; None without a route to it."""
    request = (
        f"GET /.well-known/acme-challenge/{_TOKEN} HTTP/1.1\r\n"
        f"Host: {host}\r\nConnection: close\r\n\r\n"
    )
    try:
        async with asyncio.timeout(REQUEST_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(address, port)
            with contextlib.closing(writer):
                writer.write(request.encode())
                await reader.readuntil(f"{_TOKEN}.{thumbprint}".encode())
    except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError) as error:
        log.debug("self_check_failed", host=host, address=address, reason=type(error).__name__)
        return None if isinstance(error, OSError) and error.errno in _NO_ROUTE else False
    return True
